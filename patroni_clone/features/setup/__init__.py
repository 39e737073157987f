"""`patronictl setup`: creates a cluster with TLS and passwords, and maintains it for the rest of its life.

The *description*, cluster.yml in the *setup directory*, says what the operator wants. The members have the *state*: the
*plan* (those choices with the cluster's history), the passwords and the certificates. From both comes one *bundle* per
machine, which `install` turns into that machine's files.

`description/` reads and edits the file, `planning/` has the commands that change the directory, `installing/` installs
one bundle, and `apply/` installs all of them through SSH.
"""
