"""The key `local` of cluster.yml, which has the operator's own settings for all members.

The settings may contain passwords, as in an LDAP rule. Their text therefore travels as the bundle's secret `settings`,
and a member's `secrets/settings` has the installed text. `installing.settings` applies them to a member.
"""
