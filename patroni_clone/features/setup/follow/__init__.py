"""`patronictl setup create --follow`: a new cluster that begins as a standby cluster of an existing server.

That server, the *source*, is only read. `planning.follow` is the command, and `source` examines the server.
`parameters` and `access` decide what is carried over into cluster.yml, and `scripts` writes the SQL that the operator
runs on the source. `installing.requirements` checks a machine before it copies anything.
"""
