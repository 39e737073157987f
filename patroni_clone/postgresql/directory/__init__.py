"""File operations on data directories: removing, renaming and marking them."""
