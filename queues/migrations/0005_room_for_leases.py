"""A lease makes a row 40 bytes longer, so that half a page is too little room for the claims of the other half."""

from django.db import migrations


class Migration(migrations.Migration):

    dependencies = [('queues', '0004_claim')]

    operations = [
        migrations.RunSQL(f'ALTER TABLE {table} SET (fillfactor = 42)', f'ALTER TABLE {table} SET (fillfactor = 50)')
        for table in ('wh_inbox', 'wh_outbox')
    ]
