"""Stand-ins for the machines that `patronictl setup apply` reaches."""

from patroni_clone.features.setup.apply.messages import REPORT_PREFIX

HOLDS_NOTHING = f"""case "$*" in *" read" | *" hold")
    while read -r line; do [ -z "$line" ] || echo '{REPORT_PREFIX}{{}}'; done; exit;;
esac"""
"""The beginning of a stand-in for ssh. Its machines grant the lock, and report no state."""
