"""The commands that change the setup directory. Each derives a new plan from the stored one, and writes new bundles."""
