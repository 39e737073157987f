"""The features, one folder each. The core imports none of them; the entry points attach them to it."""
