"""Mutation testing for the `.sql` files: drop one condition at a time, and see whether a test fails.

Running every test for every condition would take a day. So the tests first run once with a *probe* beside each of the
drawn conditions, which records the tests in which the condition rejects a row. Only those tests can notice that it is
missing, together with the tests of query plans, which the probes themselves cause to fail.
"""
