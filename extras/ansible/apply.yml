# Brings all members in line with cluster.yml. Run it on a machine that has the setup directory, or a checkout of it:
#   ansible-playbook apply.yml -e "setup_directory='$PWD/patroni-setup'" -e "setup_options='--ssh-user admin --sudo'"
# patronictl reaches the members through SSH itself, because it must update them in a certain order.
- name: Apply the setup directory
  hosts: localhost
  connection: local
  gather_facts: false
  tasks:
    - name: Apply cluster.yml
      ansible.builtin.command: >-
        patronictl setup apply {{ '--dry-run' if ansible_check_mode else '' }} --format json
        --directory {{ setup_directory | quote }} {{ setup_options | default('') }}
      check_mode: false  # In check mode, the command is a dry run.
      register: setup_apply
      changed_when: setup_apply.stdout.startswith('{') and (setup_apply.stdout | from_json).changed

    - name: Show the changes, warnings and next steps
      ansible.builtin.debug:
        msg: "{{ setup_apply.stdout | from_json }}"
