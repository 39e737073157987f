"""The checks that the daemon and `patronictl doctor` share. They collect evidence, which `findings` judges.

The readiness probes try what clients and the next failover need, and return a `ProbeResult` for each need:

primary       whether a client can log in and write; `commits` finds sessions that wait for a standby
addresses     whether clients reach the primary at its published and its virtual address
successors    whether this member could follow a new primary; `logins` backs off after a refused password
dcs           whether the DCS would grant the leader lock
local         whether the server could start again, be copied, and serve the applications
promotion     whether the user's commands would let a promotion finish

The other checks return warnings and errors with their remedies:

servers       examines what `queries` has read from the servers, with `access_rules`, `extensions` and `refusals`
parameters    reads the server's parameters, which `fingerprint` prepares for a comparison with the primary's
catalogs      finds the applications' expired passwords, reached connection limits, and changed collation versions
programs      finds the callbacks and other configured programs that could not be started
machine       examines this machine's disks, watchdog and certificates, which `tls` reads
sites         examines the layout of a cluster with sites
member        applies these checks to the daemon's own member
"""
