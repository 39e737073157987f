- situation: >-
    If the primary holds the leader lock but cannot write, because its disk is full or hangs, or because it keeps
    crashing
  patroni: The primary keeps the lock as long as PostgreSQL runs or starts again.
  ours: >-
    The primary [steps down](../failover.md#a-primary-that-cannot-write) if another member can write.
    `unable_primary.mode: off` disables this.
  summary: A primary that cannot write, for example because its disk is full, steps down if another member can write.
  when: steps_down

- situation: If the primary's daemon is killed or frozen, and no watchdog device is usable
  patroni: PostgreSQL keeps accepting writes after the lock has expired.
  ours: >-
    The [guardian](../fencing.md#the-guardian) kills PostgreSQL before the lock expires. `watchdog.mode: off` disables
    this.
  summary: >-
    If the primary's daemon is killed or frozen and no watchdog device is usable, a guardian process kills PostgreSQL
    before the leader lock expires.
  when: guardian

- situation: If the primary has stopped cleanly, and the standby lacks some of the primary's commits
  patroni: The standby is promoted at once if it is within `maximum_lag_on_failover`.
  ours: >-
    The standby [fetches the commits](../replication.md#data-loss-with-asynchronous-replication) from another member. It
    waits up to `ttl` seconds for a member that has them. `primary_return_timeout: 0` disables this wait. A switchover
    is cancelled if its candidate cannot get the commits.
  summary: After a clean stop of the primary, a standby that lacks commits fetches them or waits before it is promoted.
  when: awaits_commits

- situation: If the primary's daemon is stopped while no standby has the latest WAL
  patroni: PostgreSQL is stopped at once.
  ours: >-
    Before it stops PostgreSQL, the daemon waits up to 5 seconds for a standby to catch up, or 2.5 seconds if no standby
    answers. Clients keep writing meanwhile. Commits made during the wait are lost if no standby catches up and the
    primary never returns.
  summary: Stopping the primary's daemon waits up to 5 seconds for a standby to catch up.
  when: has_standby

- situation: If all servers have restarted, or a standby that may have more WAL does not answer
  patroni: The first eligible standby is promoted.
  ours: The standby first [waits](waits.md) for the other members, normally for up to `ttl` seconds.
  summary: A promotion waits for a limited time for a member that may have more WAL.
  when: has_standby

- situation: >-
    If `primary_start_timeout` is 0, and a starting daemon finds its own leader lock and a cleanly stopped server
  patroni: A standby is promoted, and the commits that it lacks are lost.
  ours: The server becomes the primary again. A standby is promoted if the server fails to start.
  summary: A starting daemon that still holds the leader lock starts a cleanly stopped server instead of failing over.
  when: fails_over_at_once

- situation: If an asynchronous cluster is resumed after its primary has crashed, or starts after a power failure
  patroni: A standby is promoted at once.
  ours: >-
    The standby first [waits](waits.md) for the former primary's crash recovery, for up to `primary_start_timeout`. If
    it lacks a commit, it also waits for that member's `restore_command`.
  summary: After a pause or a power failure, a standby waits for a limited time for the former primary's recovery.
  when: awaits_recovery

- situation: If a synchronous mode is on, and the DCS is empty or older than what a member has seen
  patroni: A standby is promoted according to the outdated contents of the DCS, and the former primary is rewound.
  ours: >-
    The election [compares the WAL of all members](replication.md#when-the-dcs-fails-with-the-members). A member is not
    rewound if it has commits that the new primary lacks. The latter also applies after the key `/sync` was deleted,
    until you run `patronictl reinit`.
  summary: If the DCS is empty or outdated, the election compares the WAL of all members.
  when: synchronous

- situation: >-
    If a standby has the last commit of a cleanly stopped primary, but the DCS key `/sync` (synchronous standbys) or
    `/failsafe` does not list that standby
  patroni: The standby is never promoted.
  ours: The standby is promoted after `ttl` seconds.
  summary: >-
    A standby with the last commit of a cleanly stopped primary is promoted after ttl, even if /sync or /failsafe does
    not list it.
  when: restricts_candidates

- situation: If one standby has at least 1 GB more WAL to replay than another
  patroni: The standby that has received more WAL is promoted.
  ours: The standby with less to replay fetches any WAL that it lacks from the other standby, and is promoted.
  summary: A standby with at least 1 GB less WAL to replay fetches the missing WAL and is promoted.
  when: several_standbys

- situation: In quorum mode, if a quorum standby still streams from the former primary
  patroni: The elected standby is promoted at once.
  ours: The promotion waits until the streaming standby [has disconnected](replication.md#quorum-votes).
  summary: Quorum standbys detach from the former primary before a promotion.
  when: quorum

- situation: If a failover is requested while the cluster is paused, and the old primary runs without its daemon
  patroni: The candidate is promoted.
  ours: The request is refused.
  summary: While the cluster is paused, a failover is refused if the old primary runs without its daemon.

- situation: If the primary is running, and a failover names a member that has diverged from an earlier timeline
  patroni: The member is promoted, and all commits since the divergence are lost.
  ours: The request is refused until you stop the primary's daemon.
  summary: While the primary runs, a failover to a member that has diverged from an earlier timeline is refused.

- situation: If a standby's collation versions, time zone or locales differ from the primary's because of its machine
  patroni: >-
    That standby gets readers, and is promoted like any other. Without the configured time zone or locale, it does not
    start.
  ours: >-
    It runs, but [gets no readers and is promoted only by name](postgresql.md#machines-that-differ). A standby that
    lacks a library or a database's locale is the last choice.
  summary: A standby whose collation versions differ from the primary's gets no readers, and is promoted only by name.

- situation: If no standby could confirm the commits after a switchover in a strict mode
  patroni: The switchover proceeds.
  ours: It is [refused](../maintenance.md#switchover).
  summary: A switchover that would stop all commits is refused.

- situation: >-
    If a switchover has no candidate that could be promoted, or a failover names the current leader as its candidate
  patroni: The request fails with HTTP 503, or fails only after it has stopped the primary.
  ours: The request is refused with HTTP 412 before any server stops.
  summary: A switchover without a usable candidate gets 412 before anything stops.

- situation: >-
    If a paused cluster is resumed with an unsafe primary: one with the wrong system identifier, one that a failover has
    already replaced, or one whose required watchdog is unusable
  patroni: The cluster is resumed, which can stop the primary or lose the commits made since the failover.
  ours: The request is refused with HTTP 412.
  summary: Resuming is refused if the primary has foreign or outdated data, or its required watchdog is unusable.

- situation: >-
    If `primary_race_backoff` is set, and the primary has stopped cleanly
  patroni: The election waits, also in a switchover without a candidate.
  ours: The election begins at once, because no more WAL can arrive.
  summary: primary_race_backoff does not delay an election after a clean stop of the primary.
  when_set: [primary_race_backoff]
  only_patroni: 5

- situation: If an equally suitable standby in the preferred site does not acquire the free leader lock
  patroni: The standbys of other sites wait indefinitely.
  ours: They [wait](waits.md) for `ttl` seconds.
  summary: A standby of another site waits at most ttl seconds for one in the preferred site.
  when_set: [site]
  only_patroni: 5

- situation: If a manual failover in a synchronous mode names a standby that lacks commits
  patroni: That standby is promoted without them.
  ours: It first fetches them from a synchronous standby, for at most `ttl` seconds.
  summary: The candidate of a manual failover first fetches the commits that another standby has confirmed.
  when: synchronous
