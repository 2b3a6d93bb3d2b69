"""Sign-in for the stand-alone product, built on django-allauth. Host projects use their own sign-in.

Users sign in with a password or through an OpenID Connect provider. Start with `adapters`, which has the sign-in rules,
and `sessions`, which decides when a session ends.

Terms:

- A *second factor* is an authenticator app (TOTP), with its recovery codes. allauth stores the app and the codes as
  separate `Authenticator` rows.
- A user's *factor version* (`FactorVersion`) is a counter that increases whenever the user's second factors change. A
  session stores the version at sign-in, and is signed out once the version differs.
"""
