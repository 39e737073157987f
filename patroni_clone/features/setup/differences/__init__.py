"""Compares the description with the real cluster, and writes the dynamic configuration.

Each key has three values: the *wanted* one in the file, the *applied* one from the last successful `apply`, and the
*actual* one in the cluster. *Drift* is a change of the cluster that the file does not have.

* `comparison` classifies a key. `dynamic`, `member_file` and `file_keys` use it for the three places that have keys.
* `generated` has the dynamic settings that the file implies without naming them.
* `dcs_steps` reads and writes the dynamic configuration on a member.
* `review` does all this for `apply`, and `listing` prints the result without secrets.
* `importing` copies the cluster's values into the file.
"""
