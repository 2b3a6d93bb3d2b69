"""Sign-in for the stand-alone product, built on django-allauth. Host projects use their own."""
