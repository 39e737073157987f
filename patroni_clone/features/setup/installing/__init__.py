"""The code that runs on a member or a witness, and turns its bundle into files and running services."""
