"""`patronictl doctor`: checks a cluster from the machine where it runs, and names a remedy for each problem."""
