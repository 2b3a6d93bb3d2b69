"""Mutation testing for the `.sql` files: drop one condition at a time, and see whether a test fails.

Running every test for every condition would take a day. So the tests first run once with a *probe* beside each of the
drawn conditions, which records the tests in which the condition rejects a row. Only those tests can notice that it is
missing. A probe also keeps its condition from using an index, so any test that fails with the probes is run too.
"""
