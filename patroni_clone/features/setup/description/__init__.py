"""`cluster.yml`, the *description*, which says what the operator wants. It has no secret, and people edit it.

* `keys` lists its keys, and `reading` parses the text.
* `plans` turns a description into a plan, and a plan into the keys that describe it.
* `editing` changes the text for the commands, and keeps its comments.
* `secret_names` replaces a secret by its name, and the name by the secret.
* `harmless` knows the values that a command may copy into it.
* `history` recognizes a description that a later one has superseded.
"""
