"""Make one machine of a deployment fall silent, then check that all work resumes and is accounted for."""
