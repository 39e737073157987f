"""Long scenarios, which `scripts/test --all` runs but CI does not."""
