;; The daemon generates leader.ini from leader.tpl, with the address of the primary. Edit only leader.tpl.
app = host={host} port={port}
