"""The pure functions that describe a failure or a request that has not happened yet, for `explain` and a dry run.

candidacy  evaluates the election for each member, with the reasons from `vetoes`
risks      states what a failover would lose, and its time limit if the verdict allows one
outages    estimates the write outage for each kind of failure, to which `replay_times` adds the replay
site_loss  repeats the election without each site
explain    assembles the `explanation`
"""
