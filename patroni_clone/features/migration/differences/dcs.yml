- situation: If the primary cannot reach the DCS
  patroni: It steps down after `retry_timeout`.
  ours: >-
    It remains the primary until shortly before its lock expires. With asynchronous replication, it steps down after
    `retry_timeout` if no standby receives its WAL.
  reason: A short outage of the DCS does not interrupt writes.
  summary: >-
    A primary that cannot reach the DCS normally continues until shortly before its lock expires, instead of stepping
    down after retry_timeout.
  when: always

- situation: If a DCS setting has two readings, because Patroni and patroni_clone 1.4 interpret it differently
  patroni: Patroni's reading applies.
  ours: >-
    The daemon [tries both readings](dcs.md#settings-with-two-readings), and uses the one that finds the cluster's keys.
  reason: Otherwise an upgraded member could form a separate cluster.
  summary: The cluster's keys decide what an ambiguous DCS setting means. If they cannot, the daemon waits.
  when: ambiguous_dcs_settings

- situation: If the certificate of etcd or Consul has its IP address only in its CN
  patroni: If Patroni uses urllib3 1.26, the connection is made.
  ours: The connection is refused.
  reason: OpenSSL and urllib3 2 require a `subjectAltName`.
  summary: If the DCS is reached by IP address, its certificate must have that address in the subjectAltName.
  when: dcs_tls

- situation: If the certificate of etcd has its host name only in its CN
  patroni: "With urllib3 2, the connection is refused unless `hostname_checks_common_name` is true."
  ours: The connection is made unless that setting is false.
  reason: Existing clusters may rely on this.
  summary: A host name in the CN of etcd's certificate is accepted unless hostname_checks_common_name is false.
  when_set: [etcd.cacert, etcd3.cacert]

- situation: If the etcd servers were never joined
  patroni: A member uses any server that reports the expected cluster ID.
  ours: >-
    [No cluster is created](dcs.md#servers-that-were-never-joined), and an existing one stays with the server in use.
  reason: Each server could admit a primary.
  summary: Among etcd servers that were never joined, a member stays with the one in use.
  when: on_etcd

- situation: If a login for etcd is set
  patroni: >-
    It is ignored if `url` is set, or if the user name and password are the only etcd settings in the environment. A
    login inside `url` is not percent-decoded.
  ours: It is always used. A login inside `url` is percent-decoded.
  reason: Existing clusters may rely on this.
  summary: The login is also used beside url or from variables, and a URL's is percent-decoded.
  when: etcd_login

- situation: If a principal in `zookeeper.set_acls` has a colon
  patroni: Patroni 5 always reads the text before the first colon as the scheme.
  ours: >-
    That text is the scheme only if it is `auth`, `digest`, `host`, `ip`, `sasl`, `super`, `world` or `x509`. Otherwise
    the whole principal is an X.509 name.
  reason: The X.509 names in files of Patroni 4 may contain colons.
  summary: A principal whose text before the first colon is not a built-in scheme is an X.509 name.
  when_set: [zookeeper.set_acls]
  only_patroni: 5

- situation: If the Consul server on the primary's machine fails
  patroni: The leader lock is freed as soon as Consul removes that server's node, which can take less than `ttl` seconds.
  ours: The lock [lasts until it expires](dcs.md#consul), so a failover after the loss of that machine can begin later.
  reason: The primary may still accept writes until then.
  summary: The leader lock outlasts the Consul node of the primary's machine, so a failover can begin later.
  when: on_consul

- situation: If `consul.checks` is set
  patroni: A failed health check ends the Consul session that holds the leader lock.
  ours: The setting is ignored.
  reason: A failed check would free the lock while the primary still accepts writes.
  summary: The setting consul.checks is ignored.
  when: consul_checks

- situation: If ZooKeeper's certificate does not match the name in `hosts`
  patroni: The connection is made.
  ours: The connection is refused, unless `verify` is `false`.
  reason: A server of another ZooKeeper ensemble could grant a second leader lock.
  summary: ZooKeeper's certificate must match the name in zookeeper.hosts.
  when: zookeeper_tls

- situation: If a kubeconfig has `as` or `proxy-url`
  patroni: The fields are ignored.
  ours: They [take effect](kubernetes.md#the-kubeconfig). A `proxy-url` must begin with `http://`.
  reason: >-
    Ignoring `as` could give requests more rights than `kubectl` has, and ignoring `proxy-url` would bypass the proxy.
  summary: The fields "as" and "proxy-url" of a kubeconfig take effect, or are refused.
  when: on_kubernetes

- situation: If the primary's Kubernetes pod is replaced without a clean shutdown
  patroni: The new pod takes over the leader lock at once.
  ours: >-
    The new pod [waits](waits.md#waits-that-end-by-themselves) `ttl` seconds from its start, and a standby with the same
    WAL may be promoted meanwhile. With the default timers, a lone member accepts writes after 31 seconds instead of 2.
    A container that restarts in its pod does not wait.
  reason: A pod that was deleted by force may still accept writes on a node that is cut off.
  summary: The new pod of a primary that did not shut down cleanly waits ttl seconds for the leader lock.
  when: on_kubernetes

- situation: >-
    If a member without data finds the DCS empty, but remembers other members, as after an in-place restore by Crunchy
    Data's operator
  patroni: It bootstraps the cluster at once.
  ours: >-
    It first waits `ttl` seconds for a leader. With the default timers, the restored server accepts writes after 32
    seconds instead of 2.
  reason: >-
    A member that starts later may have the cluster's data, which an empty or restored database would otherwise
    displace.
  summary: If the DCS was emptied, a member without data waits ttl before a bootstrap.

- situation: If the DCS is raft
  patroni: A change is confirmed before it is on disk.
  ours: A change is confirmed when a majority of the raft servers has it on disk.
  reason: Otherwise a power failure could make the DCS forget who holds the leader lock.
  summary: A change in the DCS is confirmed only when a majority of the voters has it on disk.
  when: on_raft

- situation: If an unknown machine connects to a raft voter that has no password
  patroni: It is admitted.
  ours: It is [refused](dcs.md#raft-without-a-password), unless it is in `raft.allowlist`.
  reason: Any client of raft can run programs as the daemon's OS user.
  summary: A voter refuses all machines but the voters, the members and those in raft.partner_addrs and raft.allowlist.
  when: raft_lacks_password
