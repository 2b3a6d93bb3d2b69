"""Install the queues in a project and its database: `migrate`, SQL definitions, system checks and fixtures.

Migrations create only the tables. `migrating` extends `migrate` so that it also installs the SQL functions, through
`definitions`, and `bootstrap` then creates the initial rows. `pausing` stops the workers meanwhile, and `locks`
keeps the senders going. `readiness` makes workers wait for a database that matches their code. Start reading at
`migrating`.

Terms:

- A *definition* is the CREATE statement of a function, view or trigger in one of the `.sql` files.
- *Drift* is a difference between the database and the migrations or definitions of the installed code.
"""
