# Each variant changes flawless.yml. The fields are:
#   origin    the GitHub repository whose patroni.yml or template has such a flaw
#   ci        true if .ci/run includes the variant
#   scenario  start (one member with existing data, the default), bootstrap, clone or failover
#   local     the changed keys of the file; the value <absent> removes a key
#   dynamic   the changed keys of the dynamic configuration, which the scenario start also finds in the DCS
#   env       the environment of all programs
#   append    text at the end of the file
#   ctl       the patronictl command that runs instead of a reload
#   declared  words from a row of docs/reference/differences.md, with what patroni_clone does instead
# A variant must not make a program use a default address or device, because the test does not own those.

flawless_start:
  ci: true
flawless_bootstrap:
  scenario: bootstrap
  declared:
    reads the daemon's variables: &options
      env PGOPTIONS=-c synchronous_commit=local -c statement_timeout=0: null
      env PGOPTIONS=-c synchronous_commit=local -c statement_timeout=0 -c idle_in_transaction_session_timeout=0 -c idle_session_timeout=0 -c transaction_timeout=0: post_bootstrap
flawless_clone:
  scenario: clone
  declared:
    reads the daemon's variables: {<<: *options, env PATRONI_WORKS_ON: failing_method}
flawless_failover:
  scenario: failover
  declared:
    reads the daemon's variables: {<<: *options, env PATRONI_WORKS_ON: failing_method}

# Public configurations
dynamic_parameters_are_empty:
  origin: H0nell/percona-patroni
  dynamic: {postgresql.parameters: null}
  declared:
    '`recovery_init_sync_method`': {start n1 recovery_init_sync_method: syncfs}
    Patroni rejects a value: {validate exit code: 0}
socket_directory_is_a_dot:
  origin: lalbrekht/otus-patroni
  local: {postgresql.parameters.unix_socket_directories: .}
bootstrap_has_users:
  origin: lalbrekht/otus-patroni
  scenario: bootstrap
  local: {bootstrap.users: {admin: {password: admin, options: [createrole, createdb]}}}
  declared:
    reads the daemon's variables: *options
    '`bootstrap.users`': {start n1 role admin: f f md5f6fdffe48c}
data_dir_is_relative:
  ci: true
  origin: NlightN22/pg-1c-15
  local: {postgresql.data_dir: data, postgresql.bin_dir: <bin>/}
callbacks_are_dynamic:
  origin: seocahill/ha-postgres-docker-stack
  local: {postgresql.callbacks: <absent>}
  dynamic: {postgresql.callbacks: {on_start: <dir>/hook, on_stop: <dir>/hook}}
parameters_of_version_9:
  origin: gsl23/pg_patroni_ssh_probkp
  dynamic: {postgresql.parameters.wal_level: hot_standby, postgresql.parameters.wal_keep_segments: 20}
connect_addresses_are_missing:
  origin: gsl23/pg_patroni_ssh_probkp
  local: {restapi.connect_address: <absent>, postgresql.connect_address: <absent>}
replica_methods_at_top_level:
  origin: ozk17/IMM
  local: {create_replica_methods: [script], script: {command: <dir>/hook}, basebackup: {checkpoint: fast}}
initdb_option_is_a_number:
  origin: ozk17/IMM
  scenario: bootstrap
  local: {bootstrap.initdb: [no-sync, {wal-segsize: 2}]}
  declared:
    reads the daemon's variables: *options
    Patroni rejects a value: {start n1 state: primary, start n1 wal_segment_size: '2097152'}
name_is_an_unexpanded_variable:
  origin: musenwill/pgha
  local: {name: "${NODE_NAME}"}
ctl_is_inside_restapi:
  origin: danielwestermann/templates
  local: {restapi.ctl: {cafile: <dir>/missing}}
parameters_that_the_daemon_sets:
  origin: danielwestermann/templates
  dynamic:
    postgresql.parameters.listen_addresses: 127.0.0.3
    postgresql.parameters.port: 1
    postgresql.parameters.cluster_name: other
numbers_are_quoted_parameters:
  origin: danielwestermann/templates
  dynamic:
    postgresql.parameters.max_wal_senders: "20"
    postgresql.parameters.random_page_cost: "1.1"
    postgresql.parameters.log_min_messages: WARNING
data_dir_ends_with_a_slash:
  origin: danielwestermann/templates
  local: {postgresql.data_dir: <dir>/n1/data/}
postgresql_has_keys_of_a_container:
  origin: alonsoir/attendance-system
  local: {postgresql.image: postgres, postgresql.name: other, postgresql.user: app, postgresql.password: app}
scope_is_missing:
  origin: alonsoir/attendance-system
  local: {scope: <absent>}
config_file_is_a_parameter:
  origin: alonsoir/attendance-system
  local: {postgresql.parameters: {config_file: <dir>/missing.conf, log_level: INFO}}
pgpass_is_not_writable:
  origin: alonsoir/attendance-system
  local: {postgresql.pgpass: <dir>/missing/pgpass}
namespace_has_no_outer_slashes:
  origin: vladloskut/mysql_scripts
  local: {namespace: production/db}
log_dateformat_is_empty:
  origin: vladloskut/mysql_scripts
  local: {log: {dateformat: "", dir: <dir>/n1, loggers: {patroni.postmaster: WARNING}}}
section_appears_twice:
  origin: vladloskut/mysql_scripts
  append: "restapi: {listen: '127.0.0.2:<rest>', connect_address: '127.0.0.2:<rest>'}"
data_directory_is_a_parameter:
  origin: vladloskut/mysql_scripts
  dynamic: {postgresql.parameters.data_directory: <dir>/n1/data, master_start_timeout: 300}
two_dcs_sections:
  origin: vladloskut/mysql_scripts
  local: {etcd.hosts: "127.0.0.1:<etcd>"}
synchronous_standby_names_in_synchronous_mode:
  origin: canonical/postgresql-operator
  dynamic: {synchronous_mode: true, synchronous_node_count: 0, postgresql.parameters.synchronous_standby_names: "*"}
  local: &no_reload {postgresql.callbacks.on_reload: <absent>}  # The timing decides how often this mode reloads.
use_unix_socket_at_top_level:
  origin: canonical/postgresql-operator
  local: {use_unix_socket: true}
bootstrap_command_ends_with_a_newline:
  origin: canonical/postgresql-operator
  scenario: bootstrap
  local:
    postgresql.use_unix_socket: true
    bootstrap.method: copy
    bootstrap.copy: {command: "<dir>/hook custom_bootstrap\n", no_params: true}
  declared:
    reads the daemon's variables: {<<: *options, env PATRONI_WORKS_ON: custom_bootstrap}
certificate_keys_are_empty:
  origin: kostiantyn-nemchenko/ansible-role-patroni
  local: {restapi.certfile: null, restapi.keyfile: null}
  declared:
    Patroni rejects a value: {validate exit code: 0}
recovery_conf_is_empty:
  origin: kostiantyn-nemchenko/ansible-role-patroni
  local: {postgresql.recovery_conf: null}
obsolete_pg_rewind_section:
  origin: kostiantyn-nemchenko/ansible-role-patroni
  local: {postgresql.pg_rewind: {username: postgres, password: "5678"}, postgresql.replica_method: script}
parameter_of_an_older_version:
  origin: vitabaks/postgresql_cluster
  local: {postgresql.parameters.stats_temp_directory: <dir>}
bootstrap_method_has_no_section:
  origin: vitabaks/postgresql_cluster
  scenario: bootstrap
  local: {bootstrap.method: initdb}
  declared:
    reads the daemon's variables: *options
pg_hba_in_two_places:
  origin: jobinau/pgscripts
  scenario: bootstrap
  local: {bootstrap.pg_hba: [host all app 127.0.0.0/8 trust]}
  declared:
    reads the daemon's variables: *options
required_watchdog_is_missing:
  origin: jobinau/pgscripts
  local: {watchdog.mode: required}
variables_override_their_placeholders:
  origin: kyroskoh/minesweeper-game
  local: {name: "${PATRONI_NAME}", postgresql.authentication.superuser.password: "${PATRONI_SUPERUSER_PASSWORD}"}
  env: {PATRONI_NAME: n1, PATRONI_SUPERUSER_PASSWORD: "5678"}
  declared:
    reads the daemon's variables:
      env PATRONI_NAME=n1: &all before_stop child_of_postgres on_reload on_role_change on_start on_stop pre_promote
rewind_role_is_the_superuser:
  origin: kyroskoh/minesweeper-game
  scenario: bootstrap
  local: {postgresql.authentication.rewind: {username: postgres, password: "5678"}}
  declared:
    reads the daemon's variables: *options
replica_methods_are_a_mapping:
  origin: tsvetkov-vladimir/docker-patroni
  scenario: clone
  local: {postgresql.create_replica_methods: {basebackup: {checkpoint: fast}}}
  declared:
    reads the daemon's variables: *options
memory_unit_lacks_its_b:
  origin: ThomasGrant-93/pg-ha-cluster
  dynamic: {postgresql.parameters.shared_buffers: 2G, postgresql.parameters.effective_cache_size: 6G}
bin_dir_is_empty:
  origin: ThomasGrant-93/pg-ha-cluster
  local: {postgresql.bin_dir: "", users_management.enable: true}
  env: {PATH: "<bin>:/usr/bin:/bin"}
postgresql_is_directly_below_bootstrap:
  origin: Mefes/cluster-patroni-postgres
  local: {bootstrap.postgresql: {use_pg_rewind: true, parameters: {work_mem: 8MB}}}
template_is_not_rendered:
  origin: miaad-akbari/pg-patroni-cluster
  append: "name: {{ PATRONI_NAME }}"

# Names and the DCS
name_is_a_number:
  local: {name: 1}
  declared:
    Patroni rejects a value:
      start key n1 api_url: null
      start key n1 conn_url: null
      start key n1 role: null
      start leader: /service/batman/leader = 1
      start n1 state: primary
      start key 1 conn_url: postgres://127.0.0.2:<pg n1>/postgres
      start key 1 api_url: http://127.0.0.2:<rest n1>/patroni
      start key 1 role: primary
name_has_spaces_and_capitals:
  local: {name: DB 1.example}
name_is_missing:
  local: {name: <absent>}
scope_is_a_number:
  local: {scope: 15}
  ctl: list
  declared:
    Patroni rejects a value:
      ctl n1 on_reload 1: null
      start leader: /service/15/leader = n1
      start n1 cluster_name: '15'
      start n1 on_role_change 1: primary | 15 | in <dir>/n1, umask 0077
      start n1 on_start 1: replica | 15 | in <dir>/n1, umask 0077
      start n1 state: primary
      stop n1 on_stop 1: primary | 15 | in <dir>/n1, umask 0077
scope_has_a_slash:
  local: {scope: 18/main}
  ctl: list
scope_is_also_below_postgresql:
  local: {postgresql.scope: robin}
namespace_is_empty:
  local: {namespace: ""}
  declared:
    Patroni rejects a value: {start n1 state: primary}
namespace_is_null:
  local: {namespace: null}
namespace_has_double_slashes:
  local: {namespace: //a//b//}
etcd_hosts_has_a_scheme:
  local: {etcd3.hosts: ["http://127.0.0.1:<etcd>/"]}
  declared:
    Patroni rejects a value: {start n1 state: primary, validate exit code: 0}
etcd_hosts_has_spaces:
  local: {etcd3.hosts: "127.0.0.1:<etcd> , 127.0.0.1:<etcd>"}
etcd_url_has_a_path:
  local: {etcd3: {url: "http://127.0.0.1:<etcd>/v3"}}
etcd_protocol_in_capitals:
  local: {etcd3.protocol: HTTP}
etcd_keys_are_empty:
  local: {etcd3.username: null, etcd3.password: null, etcd3.cacert: null, etcd3.use_proxies: "no"}
  declared:
    Patroni rejects a value: {validate exit code: 0}
etcd_section_has_timers:
  local: {etcd3.ttl: 70, etcd3.retry_timeout: 20, etcd3.scope: robin}
citus_section_is_empty:
  local: {citus: null}

# The REST API and patronictl
rest_password_is_a_number:
  ci: true
  local: {restapi.authentication.password: 1234}
rest_password_is_missing:
  local: {restapi.authentication.password: <absent>}
  declared:
    Patroni rejects a value:
      start n1 DELETE /restart without and with a login: [404, 404]
      start n1 state: primary
rest_login_is_null:
  local: {restapi.authentication: {username: null, password: null}}
  declared:
    reads against its wording:
      start n1 DELETE /restart without and with a login: [404, 404]
    Patroni rejects a value: {validate exit code: 0}
rest_authentication_is_empty:
  local: {restapi.authentication: null}
  declared:
    Patroni rejects a value:
      start n1 DELETE /restart without and with a login: [404, 404]
      start n1 state: primary
      validate exit code: 0
rest_authentication_is_a_string:
  local: {restapi.authentication: "admin:1234"}
rest_login_in_its_old_form:
  local: {restapi.authentication: <absent>, restapi.auth: "admin:1234"}
allowlist_is_empty:
  local: {restapi.allowlist: []}
allowlist_has_host_bits:
  local: {restapi.allowlist: [127.0.0.9/8]}
include_members_is_a_quoted_false:
  local: {restapi.allowlist_include_members: "false"}
  declared:
    reads against its wording:
      ctl n1 on_reload 1: primary | batman | in <dir>/n1, umask 0077
      start n1 DELETE /restart without and with a login: [401, 404]
verify_client_without_tls:
  local: {restapi.verify_client: required}
verify_client_is_a_boolean:
  local: {restapi.verify_client: false}
keyfile_without_certfile:
  local: {restapi.keyfile: <dir>/missing, restapi.cafile: <dir>/missing}
extra_header_is_a_number:
  local: {restapi.http_extra_headers: {X-Site: 1}}
request_queue_size_is_quoted:
  local: {restapi.request_queue_size: "10", restapi.server_tokens: minimal}
  declared:
    Patroni rejects a value: {validate exit code: 0}
ctl_section_is_empty:
  local: {ctl: null}
ctl_has_unused_certificates:
  local: {ctl: {cacert: <dir>/missing, certfile: <dir>/missing, insecure: "no"}}
ctl_has_a_wrong_password:
  local: {ctl.authentication: {username: admin, password: wrong}}
  declared:
    a command is refused or fails: {ctl exit code: 1}

# The local section postgresql
listen_has_spaces:
  local: {postgresql.listen: "127.0.0.2, 127.0.0.3:<pg>"}
  declared:
    has spaces:
      start n1 listen_addresses: 127.0.0.2,127.0.0.3
    Patroni rejects a value: {validate exit code: 0}
proxy_address_has_no_port:
  local: {postgresql.proxy_address: 127.0.0.2}
superuser_password_is_a_number:
  local: {postgresql.authentication.superuser.password: 5678}
logins_in_their_old_place:
  local:
    postgresql.authentication: <absent>
    postgresql.superuser: {username: postgres, password: "5678"}
    postgresql.replication: {username: replicator, password: secret}
  declared:
    Patroni rejects a value: {validate exit code: 0}
replication_login_is_missing:
  local: {postgresql.authentication.replication: <absent>}
rewind_login_is_empty:
  local: {postgresql.authentication.rewind: null}
  declared:
    Patroni rejects a value: {start n1 state: primary, validate exit code: 0}
login_has_unknown_and_empty_keys:
  local: {postgresql.authentication.superuser.options: [createdb], postgresql.authentication.superuser.sslmode: null}
use_unix_socket_is_a_quoted_false:
  local: {postgresql.use_unix_socket: "false"}
  declared:
    reads against its wording: {start n1 uses the socket: 'false'}
directories_are_empty:
  local: {postgresql.config_dir: null, postgresql.pgpass: null}
custom_conf_is_empty:
  local: {postgresql.custom_conf: null}
  declared:
    Patroni rejects a value: {start n1 state: primary}
pg_ctl_timeout_has_a_unit:
  local: {postgresql.pg_ctl_timeout: 60s}
  declared:
    Patroni rejects a value: {validate exit code: 0}
pg_hba_is_empty:
  local: {postgresql.pg_hba: []}
pg_hba_item_has_two_lines:
  local: {postgresql.pg_hba: ["# comment", "local all all trust\nhost all all 127.0.0.0/8 md5"]}
pg_hba_is_a_mapping:
  local: {postgresql.pg_hba: {host all all 127.0.0.0/8 md5: null}}
  declared:
    Patroni rejects a value: {validate exit code: 0}
pg_hba_is_a_string:
  local: {postgresql.pg_hba: host all all 127.0.0.0/8 md5}
  declared:
    Patroni rejects a value: {start n1 state: exit code 1}
pg_ident_is_null:
  local: {postgresql.pg_ident: null}
  declared:
    Patroni rejects a value: {validate exit code: 0}
local_parameters_are_empty:
  local: {postgresql.parameters: null}
  declared:
    Patroni rejects a value: {validate exit code: 0}
local_parameters_are_a_list:
  local: {postgresql.parameters: [{work_mem: 8MB}]}
cluster_wide_parameters_are_local:
  local: {postgresql.parameters: {max_connections: 50, wal_level: logical, wal_keep_size: 1GB}}
dynamic_keys_are_local:
  local: {ttl: 70, synchronous_mode: true, failsafe_mode: true, slots: {a: {type: physical}}}
  dynamic: {maximum_lag_on_failover: 1048576}
synchronous_mode_is_local_in_a_new_cluster:
  local: {synchronous_mode: true, bootstrap.dcs.synchronous_mode: <absent>}
  declared:
    a new cluster would: {start n1 state: exit code 1}
parameter_names_in_capitals:
  local: {postgresql.parameters: {Work_Mem: 8MB, SHARED_BUFFERS: 20MB, timezone: UTC}}
parameters_are_out_of_range:
  local: {postgresql.parameters: {work_mem: 1, checkpoint_completion_target: 2, checkpoint_timeout: 5}}
parameter_units_are_misspelled:
  local: {postgresql.parameters: {work_mem: 8mb, temp_buffers: 16 MB, maintenance_work_mem: 0.5GB, lock_timeout: 5m}}
boolean_parameters_are_misspelled:
  local: {postgresql.parameters: {jit: "n", log_checkpoints: 0, track_io_timing: enabled, log_lock_waits: t}}
  declared:
    a list or a boolean: {start n1 jit: 'off', start n1 log_lock_waits: 'on'}
enum_parameters_are_booleans:
  local: {postgresql.parameters: {huge_pages: off, archive_mode: on, log_statement: off, wal_compression: on}}
string_parameters_have_other_types:
  local: {postgresql.parameters: {event_source: true, syslog_ident: 1.10, log_line_prefix: null}}
  declared:
    a list or a boolean: {start n1 event_source: 'on'}
parameter_is_a_list:
  local: {postgresql.parameters.syslog_ident: [a, b]}
  declared:
    a list or a boolean: {start n1 syslog_ident: null}
parameter_has_two_pairs_of_quotes:
  local: {postgresql.parameters: {work_mem: "'8MB'", log_line_prefix: "'%m \\ '"}}
file_modes_in_three_notations:
  local: {postgresql.parameters: {log_file_mode: 640, unix_socket_permissions: "0770", geqo_threshold: "0x10"}}
local_null_hides_a_dynamic_parameter:
  local: {postgresql.parameters.shared_buffers: null}
recovery_setting_is_a_parameter:
  local: {postgresql.parameters: {restore_command: /bin/false, recovery_target_timeline: latest}}
  declared:
    a code above 125:
      start n1 restore_command: '( /bin/false ) || exit 1; p="%p"; /bin/sh "${p%%pg_*}patroni.check-segment" %f "$p" || [ $? -lt 128 ] || exit 1'
sync_method_is_not_set:
  dynamic: {postgresql.parameters.recovery_init_sync_method: <absent>}
  declared:
    '`recovery_init_sync_method`': {start n1 recovery_init_sync_method: syncfs}

# Empty values of another type
pg_hba_is_an_empty_mapping:
  local: {postgresql.pg_hba: {}}
  declared:
    Patroni rejects a value: {validate exit code: 0}
pg_hba_is_an_empty_string:
  local: {postgresql.pg_hba: ""}
  declared:
    Patroni rejects a value: {validate exit code: 0}
parameters_are_an_empty_list:
  local: {postgresql.parameters: []}
  declared:
    Patroni rejects a value: {validate exit code: 0}
recovery_conf_is_an_empty_list:
  local: {postgresql.recovery_conf: []}
bin_name_is_an_empty_list:
  local: {postgresql.bin_name: []}
  declared:
    Patroni rejects a value: {validate exit code: 0}
allowlist_is_an_empty_mapping:
  local: {restapi.allowlist: {}}
  declared:
    Patroni rejects a value: {validate exit code: 0}
tags_are_an_empty_list:
  local: {tags: []}
  declared:
    Patroni rejects a value: {validate exit code: 0}
log_is_an_empty_list:
  local: {log: []}
  declared:
    Patroni rejects a value: {validate exit code: 0}
ctl_is_an_empty_list:
  local: {ctl: []}
  declared:
    Patroni rejects a value: {validate exit code: 0}
citus_is_false:
  local: {citus: false}
  declared:
    Patroni rejects a value: {validate exit code: 0}

# Scripts
callbacks_are_empty:
  local: {postgresql.callbacks: null, postgresql.pre_promote: "", postgresql.before_stop: null}
callback_is_missing_or_misspelled:
  local: {postgresql.callbacks: {on_start: <dir>/missing, on-stop: <dir>/hook, on_reload: ""}}
callback_has_shell_syntax:
  local: {postgresql.callbacks.on_stop: "<dir>/hook quoted 'a b' $HOME ~ > out # comment"}
callback_has_an_open_quote:
  local: {postgresql.callbacks.on_stop: "<dir>/hook it's"}
callback_is_a_list:
  local: {postgresql.callbacks.on_stop: [<dir>/hook, listed]}
scripts_have_relative_paths:
  local: {postgresql.callbacks.on_reload: ../hook, postgresql.before_stop: ../hook before_stop}
before_stop_is_missing:
  local: {postgresql.before_stop: <dir>/missing}

# Tags, the log and the watchdog
tags_are_empty:
  local: {tags: null}
tags_are_a_list:
  local: {tags: [nosync]}
tags_are_quoted_booleans:
  local: {tags: {noloadbalance: "false", clonefrom: "no", nosync: "false", nostream: "off"}}
  declared:
    reads against its wording: {start key n1 tags: null, start n1 tags: null}
nofailover_is_a_quoted_false:
  local: {tags.nofailover: "false"}
  declared:
    reads against its wording: {start n1 state: primary}
priorities_are_strings:
  local: {tags: {failover_priority: "2", sync_priority: high}}
  declared:
    has spaces:
      start key n1 tags: {failover_priority: '2'}
      start n1 tags: {failover_priority: '2'}
priority_contradicts_nofailover:
  local: {tags: {nofailover: false, failover_priority: 0}}
custom_tags_have_any_type:
  local: {tags: {rack: 0, zones: [a, b], owner: null, replicatefrom: "", NoFailover: true}}
log_section_is_empty:
  local: {log: null}
log_level_in_lower_case:
  local: {log.level: warning}
  declared:
    Patroni rejects a value: {start n1 log level: null, start n1 state: primary, validate exit code: 0}
log_level_is_a_number:
  local: {log.level: 30}
log_level_is_warn:
  local: {log: {level: WARN, traceback_level: debug}}
log_numbers_are_quoted:
  local: {log: {dir: <dir>/n1, file_num: "3", file_size: "1000000", mode: "0640"}}
  declared:
    Patroni rejects a value: {validate exit code: 0}
log_dir_is_missing:
  local: {log.dir: <dir>/n1/missing}
  declared:
    Patroni rejects a value: {start n1 state: primary}
log_format_is_a_list:
  local: {log: {type: text, format: [message]}}
watchdog_margin_is_quoted:
  local: {watchdog.safety_margin: "5"}
  declared:
    Patroni rejects a value: {start n1 state: primary, validate exit code: 0}
watchdog_mode_is_true:
  local: {watchdog.mode: true}
watchdog_mode_is_require:
  local: {watchdog.mode: Require}
  declared:
    Patroni rejects a value: {validate exit code: 0}

# The dynamic configuration
timers_are_quoted:
  dynamic: {ttl: "80", loop_wait: "1", retry_timeout: "30"}
timers_are_fractions:
  dynamic: {ttl: 80.7, loop_wait: 1.5}
ttl_has_a_unit:
  dynamic: {ttl: 80s}
  declared:
    has a unit:
      start n1 fsync: 'off'
      start n1 password_encryption: md5
      start n1 recovery_init_sync_method: fsync
      start n1 shared_buffers: '2048'
      start n1 unix_socket_directories: <dir>
      start ttl: '80'
      validate exit code: 0
ttl_is_null:
  dynamic: {ttl: null}
  declared:
    Patroni rejects a value:
      start n1 fsync: 'off'
      start n1 password_encryption: md5
      start n1 recovery_init_sync_method: fsync
      start n1 shared_buffers: '2048'
      start n1 unix_socket_directories: <dir>
      validate exit code: 0
ttl_is_less_than_the_other_timers:
  dynamic: {ttl: 40, loop_wait: 10}
ttl_is_below_the_minimum:
  dynamic: {ttl: 15, retry_timeout: 7}
loop_wait_is_zero:
  dynamic: {loop_wait: 0}
limits_have_units:
  dynamic: {maximum_lag_on_failover: 1MB, primary_start_timeout: 5min, member_slots_ttl: 1 h}
  declared:
    has a unit: {validate exit code: 0}
dynamic_keys_are_misspelled:
  dynamic: {TTL: 70, synchronous-mode: true, failsafe: true, parameters: {work_mem: 8MB}}
synchronous_mode_is_quoted:
  dynamic: {synchronous_mode: "ON", synchronous_mode_strict: "yes"}
  local: *no_reload
  declared:
    Patroni rejects a value: {validate exit code: 0}
synchronous_mode_is_strict:
  dynamic: {synchronous_mode: strict}
quorum_in_capitals:
  dynamic: {synchronous_mode: Quorum, synchronous_mode_strict: 1, synchronous_node_count: "2"}
  local: *no_reload
  declared:
    Patroni rejects a value: {validate exit code: 0}
strict_without_synchronous_mode:
  dynamic: {synchronous_mode_strict: true}
synchronous_mode_is_below_postgresql:
  dynamic: {postgresql.synchronous_mode: true}
failsafe_mode_is_a_number:
  dynamic: {failsafe_mode: 1}
modes_are_a_quoted_false:
  dynamic: {failsafe_mode: "false", pause: "false", synchronous_mode: "false"}
standby_cluster_has_empty_keys:
  dynamic: {standby_cluster: {host: "", port: null}}
  declared:
    Patroni rejects a value: {validate exit code: 0}
standby_cluster_is_false:
  dynamic: {standby_cluster: false}
  declared:
    Patroni rejects a value: {validate exit code: 0}
slots_are_incomplete:
  dynamic: {slots: {a: null, b: {}, c: {type: logical}, d: physical, e: {type: Physical}}}
slot_names_are_invalid:
  dynamic: {slots: {My-Slot: {type: physical}, n1: {type: physical}, valid: {type: physical}}}
slots_are_a_list:
  dynamic: {slots: [{name: a, type: physical}]}
  declared:
    Patroni rejects a value: {start n1 state: primary}
slots_under_their_old_name:
  dynamic: {permanent_slots: {a: {type: physical}}}
ignore_slots_is_a_mapping:
  dynamic: {ignore_slots: {name: a}, slots: {b: {type: physical}}}
use_slots_is_a_quoted_false:
  dynamic: {postgresql.use_slots: "false", slots: {a: {type: physical}}}
  declared:
    Patroni rejects a value: {validate exit code: 0}
    '`use_slots` is off': {start n1 slot a: physical}
dynamic_postgresql_is_empty:
  dynamic: {postgresql: null}
  declared:
    '`recovery_init_sync_method`': {start n1 recovery_init_sync_method: syncfs}
    Patroni rejects a value: {validate exit code: 0}
local_keys_are_dynamic:
  dynamic: {postgresql.data_dir: <dir>/other, postgresql.listen: "127.0.0.3:<pg>", tags: {nofailover: true}}
required_parameters_are_too_low:
  dynamic:
    postgresql.parameters.max_connections: 10
    postgresql.parameters.max_wal_senders: 0
    postgresql.parameters.wal_level: minimal
    postgresql.parameters.hot_standby: off
required_parameters_have_other_types:
  dynamic:
    postgresql.parameters.max_connections: 120.0
    postgresql.parameters.wal_log_hints: false
    postgresql.parameters.wal_level: Logical
    postgresql.parameters.max_worker_processes: null
  declared:
    Patroni rejects a value: {validate exit code: 0}
edit_config_sets_a_quoted_number:
  ctl: edit-config --force -s 'ttl="80"'
edit_config_sets_unknown_keys:
  ctl: edit-config --force -s owner=dba -p wrok_mem=8MB
edit_config_sets_an_invalid_value:
  ctl: edit-config --force -s maximum_lag_on_failover=much
  declared:
    dynamic configuration has: {ctl exit code: 1}

# The environment
variables_are_empty:
  env: {PATRONI_NAME: "", PATRONI_NAMESPACE: "", PATRONI_RESTAPI_CERTFILE: "", PATRONI_LOG_LEVEL: ""}
  declared:
    Patroni rejects a value:
      ctl exit code: 0
      ctl n1 on_reload 1: primary | batman | in <dir>/n1, umask 0077
    reads the daemon's variables:
      env PATRONI_LOG_LEVEL=: *all
      env PATRONI_NAME=: *all
      env PATRONI_NAMESPACE=: *all
      env PATRONI_RESTAPI_CERTFILE=: *all
variables_are_unknown:
  env: {PATRONI_VERSION: "4", PATRONI_TTL: "70", PATRONI_POSTGRESQL_PARAMETERS: "work_mem=8MB", SITE: a}
  declared:
    reads the daemon's variables:
      env PATRONI_POSTGRESQL_PARAMETERS=work_mem=8MB: *all
      env PATRONI_TTL=70: *all
      env PATRONI_VERSION=4: *all
variables_of_a_kubernetes_service:
  env: {PATRONI_PORT: "tcp://127.0.0.2:<pg>", PATRONI_SERVICE_HOST: 127.0.0.2, PATRONI_SERVICE_PORT: <pg>}
  declared:
    reads the daemon's variables:
      env PATRONI_PORT=tcp://127.0.0.2:<pg n1>: *all
      env PATRONI_SERVICE_HOST=127.0.0.2: *all
      env PATRONI_SERVICE_PORT=<pg n1>: *all
hosts_variable_has_quotes:
  local: {etcd3: <absent>}
  env: {PATRONI_ETCD3_HOSTS: "'127.0.0.1:<etcd>','127.0.0.1:<etcd>'"}
  declared:
    reads the daemon's variables:
      env PATRONI_ETCD3_HOSTS='127.0.0.1:<etcd>','127.0.0.1:<etcd>': *all
variable_names_another_dcs:
  env: {PATRONI_ETCD_URL: "http://127.0.0.1:<etcd>"}
  declared:
    reads the daemon's variables: {env PATRONI_ETCD_URL=http://127.0.0.1:<etcd>: *all}
namespace_variable_has_quotes:
  env: {PATRONI_NAMESPACE: '"/db"'}
  declared:
    reads the daemon's variables: {env PATRONI_NAMESPACE="/db": *all}
variable_has_half_a_login:
  env: {PATRONI_RESTAPI_PASSWORD: other}
numeric_variables_are_invalid:
  env: {PATRONI_RESTAPI_REQUEST_QUEUE_SIZE: many, PATRONI_LOG_FILE_SIZE: 10MB}
  declared:
    reads the daemon's variables:
      env PATRONI_LOG_FILE_SIZE=10MB: *all
      env PATRONI_RESTAPI_REQUEST_QUEUE_SIZE=many: *all
boolean_variables_are_invalid:
  env: {PATRONI_RESTAPI_ALLOWLIST_INCLUDE_MEMBERS: "y", PATRONI_CTL_INSECURE: maybe}
  declared:
    reads the daemon's variables:
      env PATRONI_CTL_INSECURE=maybe: *all
      env PATRONI_RESTAPI_ALLOWLIST_INCLUDE_MEMBERS=y: *all
structured_variables_are_invalid:
  env: {PATRONI_RESTAPI_ALLOWLIST: "[127.0.0.9", PATRONI_LOG_LOGGERS: "{a"}
  declared:
    reads the daemon's variables:
      env PATRONI_LOG_LOGGERS={a: *all
      env PATRONI_RESTAPI_ALLOWLIST=[127.0.0.9: *all
header_variable_has_no_braces:
  env: {PATRONI_RESTAPI_HTTP_EXTRA_HEADERS: "X-Site: a"}
  declared:
    reads the daemon's variables: {'env PATRONI_RESTAPI_HTTP_EXTRA_HEADERS=X-Site: a': *all}
log_level_variable_has_its_old_name:
  env: {PATRONI_LOGLEVEL: WARNING}
  declared:
    reads the daemon's variables: {env PATRONI_LOGLEVEL=WARNING: *all}
configuration_variable_beside_a_file:
  env: {PATRONI_CONFIGURATION: "tags: {rack: a}"}
  declared:
    reads the daemon's variables:
      'env PATRONI_CONFIGURATION=tags: {rack: a}': null
variables_of_libpq_are_left_over:
  env: {PGDATA: <dir>/other, PGUSER: app, PGDATABASE: app, PGTZ: UTC, PGDATESTYLE: German}
variables_define_a_user:
  scenario: bootstrap
  env: {PATRONI_admin_PASSWORD: admin, PATRONI_admin_OPTIONS: "createrole,createdb"}
  declared:
    reads the daemon's variables:
      <<: *options
      env PATRONI_admin_OPTIONS=createrole,createdb: before_stop child_of_postgres on_reload on_start on_stop post_bootstrap
      env PATRONI_admin_PASSWORD=admin: before_stop on_reload on_start on_stop post_bootstrap
    '`bootstrap.users`': {start n1 role admin: f f md5f6fdffe48c}

# New clusters and standbys
bootstrap_section_is_empty:
  local: {bootstrap: null}
  declared:
    '`bootstrap.dcs` does not set `synchronous_mode`': {start key sync leader: n1, start key sync quorum: 0}
    '`recovery_init_sync_method`': {start n1 recovery_init_sync_method: syncfs}
initdb_is_a_mapping:
  scenario: bootstrap
  local: {bootstrap.initdb: {encoding: SQL_ASCII, locale: C}}
  declared:
    reads the daemon's variables: *options
    Patroni rejects a value: {validate exit code: 0}
initdb_switch_has_a_value:
  scenario: bootstrap
  local: {bootstrap.initdb: [no-sync, {data-checksums: true}]}
  declared:
    reads the daemon's variables: *options
    Patroni rejects a value: {start n1 state: primary}
post_init_beside_post_bootstrap:
  scenario: bootstrap
  local: {bootstrap.post_init: <dir>/hook post_init}
  declared:
    reads the daemon's variables: *options
bootstrap_method_has_options_of_any_type:
  scenario: bootstrap
  local:
    postgresql.use_unix_socket: true
    bootstrap.method: copy
    bootstrap.copy: {command: <dir>/hook custom_bootstrap, retries: 2, delta: true, set: null}
  declared:
    reads the daemon's variables: {<<: *options, env PATRONI_WORKS_ON: custom_bootstrap}
replication_password_is_a_number:
  scenario: clone
  local: {postgresql.authentication.replication.password: 4321}
  declared:
    Patroni rejects a value:
      clone n2 role replicator: f t md5c1f95b3f95
      start n1 role replicator: f t md5c1f95b3f95
      start n1 state: primary
    reads the daemon's variables: {<<: *options, env PATRONI_WORKS_ON: failing_method}
replica_method_has_options_of_any_type:
  scenario: clone
  local: {postgresql.script: {command: <dir>/hook failing_method, retries: 2, delta: true, no_master: 1, set: null}}
  declared:
    reads the daemon's variables: {<<: *options, env PATRONI_WORKS_ON: failing_method}
no_params_is_a_quoted_false:
  scenario: clone
  local: {postgresql.script.no_params: "false", postgresql.basebackup: [verbose, {checkpoint: fast}]}
  declared:
    reads the daemon's variables: {<<: *options, env PATRONI_WORKS_ON: failing_method}
standby_has_sloppy_settings:
  scenario: clone
  local:
    tags.replicatefrom: missing
    postgresql.recovery_conf: {standby_mode: on, recovery_min_apply_delay: 1, unknown: a}
  declared:
    reads the daemon's variables: {<<: *options, env PATRONI_WORKS_ON: failing_method}
failover_with_quoted_settings:
  scenario: failover
  dynamic: {synchronous_mode: "on", maximum_lag_on_failover: "104857600", postgresql.use_pg_rewind: "true"}
  env: {SITE: a}
  local: *no_reload
  declared:
    reads the daemon's variables: {<<: *options, env PATRONI_WORKS_ON: failing_method}
    Patroni rejects a value: {validate exit code: 0}
