"""The values from which the reports are built. No decision of the loop depends on them."""
