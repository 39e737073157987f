"""The handlers of the steps in `rules.steps`, by topic. Each is declared together with what its failure means."""
