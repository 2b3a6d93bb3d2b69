"""What a text is looked for in is kept with each group."""

import django.db.models.functions.text
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('deadletters', '0007_shrinking_deltas'),
    ]

    operations = [
        migrations.AddField(
            model_name='failuregroup',
            name='search_text',
            field=models.GeneratedField(db_persist=True, expression=django.db.models.functions.text.Upper(django.db.models.functions.text.Concat('title', models.Value('\n'), 'template', models.Value('\n'), 'place', models.Value('\n'), 'message_type', models.Value('\n'), 'sample_line', models.Value('\n'), 'ticket', output_field=models.TextField())), output_field=models.TextField()),
        ),
    ]
