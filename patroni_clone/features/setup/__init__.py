"""`patronictl setup`: creates a cluster with TLS and passwords, and maintains it for the rest of its life.

The *setup directory* on one machine holds the *plan* (the operator's choices), the CA and the passwords. From it comes
one *bundle* per machine, which `install` turns into that machine's files. Every later change rewrites the bundles.

`planning/` changes the directory, `installing/` installs one bundle, and `apply/` installs all of them through SSH.
"""
