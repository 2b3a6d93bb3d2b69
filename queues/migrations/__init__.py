"""Changes to the tables. Code that converts the data of an earlier version belongs here, and nowhere else."""
