"""Sign-in for the stand-alone project, built on django-allauth. Host projects use their own."""
