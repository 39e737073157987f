"""The checks of a configuration, one file per topic. `validation` lists them in the order in which they run."""
