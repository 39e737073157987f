"""`settings.yml` in the setup directory, which has the operator's own settings for all members.

The settings may contain passwords, as in an LDAP rule. Their text therefore travels as the bundle's secret `settings`,
and `secrets/settings` has the text that was last bundled or installed. `installing.settings` applies them to a member.
"""
