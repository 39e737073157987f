"""`patronictl setup`: creates a cluster with TLS and passwords, and maintains it for the rest of its life.

The *setup directory* on one machine holds the plan, the CA and the passwords. From it comes one *bundle* per member,
which `install` turns into that machine's files. Every later change rewrites the bundles, and `apply` runs
`install` on all machines.

The other modules and folders are shared.
"""
