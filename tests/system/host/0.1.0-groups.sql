-- Rows that version 0.1.0 added to `0.1.0.sql` for the remote source "shipping", until 2026-12-27 10:12:15+00. Never edit it.
--
-- Each message type is named after its group's triage, and the errors are in `tests/support/failing_lines.py`. The alert rules
-- have been checked, and an operator has stopped the build retry of the fixed group.

SET deadletters.counted = 'on';
COPY wh_dead_letters FROM stdin;
01a2b6fc-862d-7796-9943-fcc3cf61e0db	shipping	a6d0f3f1-6f58-5518-96f3-eda71669ef0c	\N	shipping.held	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in held\n    rate = RATES[currency]\nKeyError: 'x'	0	2026-12-27 10:12:12.466416+00	\N	2	0	\N	\N	\N	1	{}	2	\N	\N	107343b46f0940e8	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:12.466416+00	\N	\N	\N	\N	\\x7b7d	2	\N	2	\N	\N	\N	0	4bcf2bda-ccb0-4f99-84c7-caffbeb22413	\N	\N	{"side": "worker", "label": "Remote", "digest": "df7772eeaab38c242462118d1334c876d95b40b2ed901bd382dc7dea1d058c27", "identity": "daba52a2aa9f495892500f5b6f7bcdb8", "imported_at": "2026-12-27T10:12:12.466416+00:00"}	\N
01a2b6fc-8671-70a3-b07b-60094d7f53e1	shipping	05e346b6-1911-5698-bf18-4d6c16a21f1b	\N	shipping.held	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in held\n    postcode = order["postcode"]\nKeyError: 'x'	0	2026-12-27 10:12:12.531626+00	\N	2	0	\N	\N	\N	1	{}	2	\N	\N	107343b46f0940e8	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:12.531626+00	\N	\N	\N	\N	\\x7b7d	2	\N	2	\N	\N	\N	0	4bcf2bda-ccb0-4f99-84c7-caffbeb22413	\N	\N	{"side": "worker", "label": "Remote", "digest": "df7772eeaab38c242462118d1334c876d95b40b2ed901bd382dc7dea1d058c27", "identity": "c6cd9ededdf8457882ccafe532458550", "imported_at": "2026-12-27T10:12:12.531626+00:00"}	\N
01a2b6fc-86b4-7561-b937-791625be1c5a	shipping	86cb2f61-3f35-5e75-8d3d-ba7d63fa00d6	\N	shipping.muted	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in upload\n    s3.put_object(**label)\nbotocore.exceptions.ClientError: An error occurred (SlowDown) when calling the PutObject operation: No.	0	2026-12-27 10:12:12.59824+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	5d4e7fb3a98d3c91	3	\N	imported	botocore.exceptions.ClientError: An error occurred (SlowDown) when calling the PutObject operation: No.	0	1	1	2026-12-27 10:12:12.59824+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "50d6741e38ea39711304f88ed2de1377c9856a4ccece9cdb0e6248d3f3a15e50", "identity": "18538788dd2f4bd487799800abb6c4c4", "imported_at": "2026-12-27T10:12:12.59824+00:00"}	\N
01a2b6fc-86ef-7347-ba29-d9f8c154860f	shipping	4551c81e-5eb9-5caa-9915-6b623b9d2b6d	\N	shipping.muted	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in upload\n    s3.put_object(**label)\nbotocore.exceptions.ClientError: An error occurred (ExpiredToken) when calling the PutObject operation: No.	0	2026-12-27 10:12:12.657625+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	5d4e7fb3a98d3c91	3	\N	imported	botocore.exceptions.ClientError: An error occurred (ExpiredToken) when calling the PutObject operation: No.	0	1	1	2026-12-27 10:12:12.657625+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "50d6741e38ea39711304f88ed2de1377c9856a4ccece9cdb0e6248d3f3a15e50", "identity": "6e27a393b1f64c8eb6c2785bd51540a2", "imported_at": "2026-12-27T10:12:12.657625+00:00"}	\N
01a2b6fc-8766-77c8-a8b8-7bde52daeef9	shipping	e78b0711-da7e-52f1-99a3-566f6c950775	\N	shipping.resolved	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in resolved\n    rate = RATES[currency]\nKeyError: 'x'	0	2026-12-27 10:12:12.776076+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	d59fb1ddb8641081	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:12.776076+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "2051a24a623d6c32cac587251da32c88253c79e9524ca27ba871378de9d29812", "identity": "b897d68847f64fd6afed64c8a1baae4a", "imported_at": "2026-12-27T10:12:12.776076+00:00"}	\N
01a2b6fc-87aa-77f7-a7e5-4b0c4facd09a	shipping	a5cbb0c7-eca5-50f7-b202-efeaf71e832f	\N	shipping.resolved	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in resolved\n    postcode = order["postcode"]\nKeyError: 'x'	0	2026-12-27 10:12:12.844458+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	d59fb1ddb8641081	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:12.844458+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "2051a24a623d6c32cac587251da32c88253c79e9524ca27ba871378de9d29812", "identity": "c02210eb86cd44109a81e1b717e77db8", "imported_at": "2026-12-27T10:12:12.844458+00:00"}	\N
01a2b6fc-87d8-7756-a468-82b784daedd3	shipping	a8cb0121-b403-589e-b7df-90d8735952d2	\N	shipping.regressed	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in regressed\n    rate = RATES[currency]\nKeyError: 'x'	0	2026-12-27 10:12:12.889667+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	a1557c4e22bcda68	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:12.889667+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "4d68b8a0b05a7c8b06bdc5ef162e7e8526b9cda1ec0d194bb705a3cc8d776e50", "identity": "b0ee86e4ddbe414b8a76809023d7008c", "imported_at": "2026-12-27T10:12:12.889667+00:00"}	\N
01a2b6fc-87ed-7203-b7d8-eb175d5a8bb5	shipping	a6922cbc-af0c-5e33-aada-0003f63a0632	\N	shipping.regressed	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in regressed\n    postcode = order["postcode"]\nKeyError: 'x'	0	2026-12-27 10:12:12.911264+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	a1557c4e22bcda68	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:12.911264+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "4d68b8a0b05a7c8b06bdc5ef162e7e8526b9cda1ec0d194bb705a3cc8d776e50", "identity": "73110186f9c34f52b32abcd2e01f3632", "imported_at": "2026-12-27T10:12:12.911264+00:00"}	\N
01a2b6fc-8805-7626-9c3c-df0c97e95598	shipping	84496756-93c3-56ff-afac-f73289b9cfad	\N	shipping.regressed	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in regressed\n    rate = RATES[currency]\nKeyError: 'x'	0	2026-12-27 10:12:12.934436+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	a1557c4e22bcda68	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:12.934436+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "4d68b8a0b05a7c8b06bdc5ef162e7e8526b9cda1ec0d194bb705a3cc8d776e50", "identity": "2022d5ec21c743c88516b40a58ff8247", "imported_at": "2026-12-27T10:12:12.934436+00:00"}	\N
01a2b6fc-8817-7602-a7d0-0398b768a290	shipping	0a35f362-3f53-501c-8bee-4d929e34dd63	\N	shipping.regressed	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in regressed\n    postcode = order["postcode"]\nKeyError: 'x'	0	2026-12-27 10:12:12.953048+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	a1557c4e22bcda68	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:12.953048+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "4d68b8a0b05a7c8b06bdc5ef162e7e8526b9cda1ec0d194bb705a3cc8d776e50", "identity": "507905a48b664bc7822f9162503bcca2", "imported_at": "2026-12-27T10:12:12.953048+00:00"}	\N
01a2b6fc-882a-7561-9c98-347979d7a56a	shipping	a0c374a4-520b-56c4-b0cd-0c8405f33d95	\N	shipping.fixed	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in fixed\n    rate = RATES[currency]\nKeyError: 'x'	0	2026-12-27 10:12:12.971931+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	f06111ce7c01ab33	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:12.971931+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "073203d02395797fc2087fe2286c4669a3b38746da2c6165220dbe47dab1f2e0", "identity": "4b8169f3bfcf41a19755b1d0465ed2bf", "imported_at": "2026-12-27T10:12:12.971931+00:00"}	\N
01a2b6fc-883f-7350-ac14-f28b2bf63e79	shipping	e41a6493-c496-564e-9c2a-9aaf21d3823a	\N	shipping.fixed	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in fixed\n    postcode = order["postcode"]\nKeyError: 'x'	0	2026-12-27 10:12:12.992805+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	f06111ce7c01ab33	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:12.992805+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "073203d02395797fc2087fe2286c4669a3b38746da2c6165220dbe47dab1f2e0", "identity": "86881b2b31b14ccf81f210c59dd36675", "imported_at": "2026-12-27T10:12:12.992805+00:00"}	\N
01a2b6fc-8858-7006-be6f-2ea0801b13b7	shipping	7790b5e1-efd0-545c-b64a-f5b5ab01cf38	\N	shipping.kept	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in kept\n    rate = RATES[currency]\nKeyError: 'x'	0	2026-12-27 10:12:13.018044+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	b981156798fc6d01	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:13.018044+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "a8dbcc8001c34742466aa9f6925ba3c3f32990dbf4adab3bc238af77360123db", "identity": "ba3c9a2101d04dc79876cfd79d4ed18b", "imported_at": "2026-12-27T10:12:13.018044+00:00"}	\N
01a2b6fc-8871-75ee-90c4-035fd9810d56	shipping	f437a4df-16bb-5bcf-91db-9bf3404f6bd1	\N	shipping.kept	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in kept\n    postcode = order["postcode"]\nKeyError: 'x'	0	2026-12-27 10:12:13.042938+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	b981156798fc6d01	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:13.042938+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "a8dbcc8001c34742466aa9f6925ba3c3f32990dbf4adab3bc238af77360123db", "identity": "8d2d386563f54abea7c0cbc9bd1a4d72", "imported_at": "2026-12-27T10:12:13.042938+00:00"}	\N
01a2b6fc-8886-7329-8dd3-0233e2864e13	shipping	45559b00-5c10-549d-b463-12ab32e8c145	\N	shipping.merged	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in merged\n    rate = RATES[currency]\nKeyError: 'x'	0	2026-12-27 10:12:13.064088+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	2bdf26843a4d3398	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:13.064088+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "c01a24c281ac360ac34743c3f07de4f3a4b4462d36cf73ed29ab1255a96a2781", "identity": "f51cb3832bef4017b9ee06cbbe662877", "imported_at": "2026-12-27T10:12:13.064088+00:00"}	\N
01a2b6fc-889d-7750-8cd1-5d6f88fb11e3	shipping	0e161c63-78a3-5ad7-85ce-2153d1a5e1f8	\N	shipping.merged	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in merged\n    postcode = order["postcode"]\nKeyError: 'x'	0	2026-12-27 10:12:13.086915+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	2bdf26843a4d3398	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:13.086915+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "c01a24c281ac360ac34743c3f07de4f3a4b4462d36cf73ed29ab1255a96a2781", "identity": "e91570e69bb845a8a43df34a4eef9fe8", "imported_at": "2026-12-27T10:12:13.086915+00:00"}	\N
01a2b6fc-88c9-70d7-964a-a046b91f45a5	shipping	1356211c-231f-509b-8b5c-8ec387a3fc2e	\N	shipping.slow_b	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	TimeLimitExceeded: TimeLimitExceeded(30,)	0	2026-12-27 10:12:13.130841+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	d5a21b05c8feced6	3	\N	imported	TimeLimitExceeded: TimeLimitExceeded(30,)	0	1	1	2026-12-27 10:12:13.130841+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "f0875f84409b037dcfb610ccbc95028a34ac57ed10a376a7b2ffd5188d7e71bf", "identity": "3ae809a8695e42a49e0844cf0e9798e0", "imported_at": "2026-12-27T10:12:13.130841+00:00"}	\N
01a2b6fc-88df-75db-908c-d1c21894e899	shipping	cf3ecbea-9b39-5a40-a4ab-798bccc8e52d	\N	shipping.slow_a	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	TimeLimitExceeded: TimeLimitExceeded(30,)	0	2026-12-27 10:12:13.152103+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	d5a21b05c8feced6	3	\N	imported	TimeLimitExceeded: TimeLimitExceeded(30,)	0	1	1	2026-12-27 10:12:13.152103+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "108bea3a2ed0f373a883deb6825cc431723619dee908d29d0ebd1ffc523cafc6", "identity": "f2746c1df08e4c0f98c318ac17ece6f3", "imported_at": "2026-12-27T10:12:13.152103+00:00"}	\N
01a2b6fc-88f1-7025-a12a-78ffe0f73e2d	shipping	d497bbcd-26f5-51eb-ac0e-2f3a0e4c691e	\N	shipping.slow_a	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	TimeLimitExceeded: TimeLimitExceeded(30,)	0	2026-12-27 10:12:13.170915+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	d5a21b05c8feced6	3	\N	imported	TimeLimitExceeded: TimeLimitExceeded(30,)	0	1	1	2026-12-27 10:12:13.170915+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "108bea3a2ed0f373a883deb6825cc431723619dee908d29d0ebd1ffc523cafc6", "identity": "c6089796bb8b437cb1607cb7960bc3cb", "imported_at": "2026-12-27T10:12:13.170915+00:00"}	\N
01a2b6fc-8903-77ba-8afc-593272c67e26	shipping	05373436-fb9f-586f-af8e-9e523cd47a10	\N	shipping.joined	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in joined\n    rate = RATES[currency]\nKeyError: 'x'	0	2026-12-27 10:12:13.188811+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	440bcd4937fc9c1e	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:13.188811+00	\N	\N	\N	\N	\\x7b7d	2	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "562c6e1b6386d7f6250b7a037d979438e5a7f6bdf8d86ada1ba314cab1c8159a", "identity": "c01f25badc4b4db09092526d726297c6", "imported_at": "2026-12-27T10:12:13.188811+00:00"}	\N
01a2b6fc-8917-773f-95d3-b527f9ebc1a2	shipping	c5c36618-1d77-5988-a50e-96659fcfb796	\N	shipping.joined	default	\N	{"event_data": {}}	{"headers": {}, "properties": {}}	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/usr/lib/python3.12/site-packages/shipping/tasks.py", line 7, in joined\n    rate = RATES[currency]\nKeyError: 'x'	0	2026-12-27 10:12:13.208795+00	\N	2	0	\N	\N	\N	1	{}	2	\N	\N	76e558c4660062ca	3	\N	imported	KeyError: 'x'	0	1	1	2026-12-27 10:12:13.208795+00	\N	\N	\N	\N	\\x7b7d	2	\N	2	\N	\N	\N	0	73cd4d01-2c1d-4e3b-b53a-d0f86da83cb7	\N	\N	{"side": "worker", "label": "Remote", "digest": "562c6e1b6386d7f6250b7a037d979438e5a7f6bdf8d86ada1ba314cab1c8159a", "identity": "394b0a6b8a4d4c7fa7d3a1d8cab0bf4a", "imported_at": "2026-12-27T10:12:13.208795+00:00"}	\N
\.
COPY deadletters_remote_sources FROM stdin;
shipping	2026-12-27 10:12:11.928571+00
\.
COPY deadletters_occurrences FROM stdin;
16	1	2026-12-27 10:12:12.466416+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in held\n    rate = RATES[currency]\nKeyError: 'x'	\N	\N	107343b46f0940e8	3	0	0	\N	\N	\N	\N	\N	\N	8d6dc711-d806-5985-9ad7-532385bdc6a1	01a2b6fc-862d-7796-9943-fcc3cf61e0db
17	1	2026-12-27 10:12:12.531626+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in held\n    postcode = order["postcode"]\nKeyError: 'x'	\N	\N	107343b46f0940e8	3	0	0	\N	\N	\N	\N	\N	\N	a186ce11-7349-5074-a353-3deb0788aa9a	01a2b6fc-8671-70a3-b07b-60094d7f53e1
18	1	2026-12-27 10:12:12.59824+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in upload\n    s3.put_object(**label)\nbotocore.exceptions.ClientError: An error occurred (SlowDown) when calling the PutObject operation: No.	\N	\N	5d4e7fb3a98d3c91	3	0	0	\N	\N	\N	\N	\N	\N	88964397-3644-5177-8ba5-227003f27c63	01a2b6fc-86b4-7561-b937-791625be1c5a
19	1	2026-12-27 10:12:12.657625+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in upload\n    s3.put_object(**label)\nbotocore.exceptions.ClientError: An error occurred (ExpiredToken) when calling the PutObject operation: No.	\N	\N	5d4e7fb3a98d3c91	3	0	0	\N	\N	\N	\N	\N	\N	9565f7fb-2a70-5cba-82e6-a1252f5ecd8f	01a2b6fc-86ef-7347-ba29-d9f8c154860f
20	1	2026-12-27 10:12:12.776076+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in resolved\n    rate = RATES[currency]\nKeyError: 'x'	\N	\N	d59fb1ddb8641081	3	0	0	\N	\N	\N	\N	\N	\N	c78316ce-2f3a-5a9d-be45-0219bfe77b61	01a2b6fc-8766-77c8-a8b8-7bde52daeef9
21	1	2026-12-27 10:12:12.844458+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in resolved\n    postcode = order["postcode"]\nKeyError: 'x'	\N	\N	d59fb1ddb8641081	3	0	0	\N	\N	\N	\N	\N	\N	6459195c-4aa0-59b9-bd21-a9c9ada440bc	01a2b6fc-87aa-77f7-a7e5-4b0c4facd09a
22	1	2026-12-27 10:12:12.889667+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in regressed\n    rate = RATES[currency]\nKeyError: 'x'	\N	\N	a1557c4e22bcda68	3	0	0	\N	\N	\N	\N	\N	\N	83e2e691-8399-5539-a69a-0060d9070421	01a2b6fc-87d8-7756-a468-82b784daedd3
23	1	2026-12-27 10:12:12.911264+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in regressed\n    postcode = order["postcode"]\nKeyError: 'x'	\N	\N	a1557c4e22bcda68	3	0	0	\N	\N	\N	\N	\N	\N	d8632103-f6de-58e1-a8a3-942ff0d031e2	01a2b6fc-87ed-7203-b7d8-eb175d5a8bb5
24	1	2026-12-27 10:12:12.934436+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in regressed\n    rate = RATES[currency]\nKeyError: 'x'	\N	\N	a1557c4e22bcda68	3	0	0	\N	\N	\N	\N	\N	\N	2ff9daa3-0ea3-5796-812d-1d9b531bc25c	01a2b6fc-8805-7626-9c3c-df0c97e95598
25	1	2026-12-27 10:12:12.953048+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in regressed\n    postcode = order["postcode"]\nKeyError: 'x'	\N	\N	a1557c4e22bcda68	3	0	0	\N	\N	\N	\N	\N	\N	dbe19f1c-d30d-5dce-8ef2-413fdcb45799	01a2b6fc-8817-7602-a7d0-0398b768a290
26	1	2026-12-27 10:12:12.971931+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in fixed\n    rate = RATES[currency]\nKeyError: 'x'	\N	\N	f06111ce7c01ab33	3	0	0	\N	\N	\N	\N	\N	\N	c1dd5e84-7b3c-559b-8a3d-4094a1188cfb	01a2b6fc-882a-7561-9c98-347979d7a56a
27	1	2026-12-27 10:12:12.992805+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in fixed\n    postcode = order["postcode"]\nKeyError: 'x'	\N	\N	f06111ce7c01ab33	3	0	0	\N	\N	\N	\N	\N	\N	0e574da3-0804-5016-9034-0d4f2645d5d0	01a2b6fc-883f-7350-ac14-f28b2bf63e79
28	1	2026-12-27 10:12:13.018044+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in kept\n    rate = RATES[currency]\nKeyError: 'x'	\N	\N	b981156798fc6d01	3	0	0	\N	\N	\N	\N	\N	\N	92186d04-a0b4-52e7-97dd-337ace79da78	01a2b6fc-8858-7006-be6f-2ea0801b13b7
29	1	2026-12-27 10:12:13.042938+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in kept\n    postcode = order["postcode"]\nKeyError: 'x'	\N	\N	b981156798fc6d01	3	0	0	\N	\N	\N	\N	\N	\N	bc56890d-8b5c-5c5f-a18b-39564287cace	01a2b6fc-8871-75ee-90c4-035fd9810d56
30	1	2026-12-27 10:12:13.064088+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in merged\n    rate = RATES[currency]\nKeyError: 'x'	\N	\N	2bdf26843a4d3398	3	0	0	\N	\N	\N	\N	\N	\N	98e11e18-15ae-5bff-9d52-e13716e3e2a7	01a2b6fc-8886-7329-8dd3-0233e2864e13
31	1	2026-12-27 10:12:13.086915+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in merged\n    postcode = order["postcode"]\nKeyError: 'x'	\N	\N	2bdf26843a4d3398	3	0	0	\N	\N	\N	\N	\N	\N	5283ea8b-edd1-5f05-bd80-0fe8c80961b6	01a2b6fc-889d-7750-8cd1-5d6f88fb11e3
32	1	2026-12-27 10:12:13.130841+00	\N	1	1	imported	99	TimeLimitExceeded: TimeLimitExceeded(30,)	\N	\N	d5a21b05c8feced6	3	0	0	\N	\N	\N	\N	\N	\N	ad53aaf5-eb80-57e6-8e60-cfaf2198d0ca	01a2b6fc-88c9-70d7-964a-a046b91f45a5
33	1	2026-12-27 10:12:13.152103+00	\N	1	1	imported	99	TimeLimitExceeded: TimeLimitExceeded(30,)	\N	\N	d5a21b05c8feced6	3	0	0	\N	\N	\N	\N	\N	\N	65912194-4848-5295-940c-dfef3cac52a8	01a2b6fc-88df-75db-908c-d1c21894e899
34	1	2026-12-27 10:12:13.170915+00	\N	1	1	imported	99	TimeLimitExceeded: TimeLimitExceeded(30,)	\N	\N	d5a21b05c8feced6	3	0	0	\N	\N	\N	\N	\N	\N	9c40f049-d603-5af9-91eb-5ae70200dae1	01a2b6fc-88f1-7025-a12a-78ffe0f73e2d
35	1	2026-12-27 10:12:13.188811+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/app/shipping/tasks.py", line 7, in joined\n    rate = RATES[currency]\nKeyError: 'x'	\N	\N	440bcd4937fc9c1e	3	0	0	\N	\N	\N	\N	\N	\N	ae57b033-7bbf-5606-a5ce-3b59a81d317b	01a2b6fc-8903-77ba-8afc-593272c67e26
36	1	2026-12-27 10:12:13.208795+00	\N	1	1	imported	99	Traceback (most recent call last):\n  File "/usr/lib/python3.12/site-packages/celery/app/trace.py", line 736, in __protected_call__\n    return self.run(*args, **kwargs)\n  File "/usr/lib/python3.12/site-packages/shipping/tasks.py", line 7, in joined\n    rate = RATES[currency]\nKeyError: 'x'	\N	\N	76e558c4660062ca	3	0	0	\N	\N	\N	\N	\N	\N	71a5d693-1731-502e-8266-c097226bbd6f	01a2b6fc-8917-773f-95d3-b527f9ebc1a2
\.
SELECT setval(pg_get_serial_sequence('deadletters_occurrences', 'id'), max(id)) FROM deadletters_occurrences;
COPY deadletters_failure_groups FROM stdin;
4bcf2bda-ccb0-4f99-84c7-caffbeb22413	KeyError	<value>	shipping/tasks.py:held	shipping.held	01a2b6fc-862d-7796-9943-fcc3cf61e0db	KeyError: 'x'	'x'	2026-12-27 10:12:12.466416+00	2026-12-27 10:12:12.531626+00	2	0	held	2026-12-27 10:12:12.558617+00	olga2	\N	\N	\N	\N	\N	\N	2	2026-12-27 10:12:12.558617+00	2	\N	\N	{shipping}	\N	\N	969692574395
b8dfeff4-0448-4c3d-a6a8-8984de9824a1	ClientError	An error occurred (SlowDown) when calling the PutObject operation: No.	shipping/tasks.py:upload	shipping.muted	01a2b6fc-86b4-7561-b937-791625be1c5a	botocore.exceptions.ClientError: An error occurred (SlowDown) when calling the PutObject operation: No.	An error occurred (SlowDown) when calling the PutObject operation: No.	2026-12-27 10:12:12.59824+00	2026-12-27 10:12:12.657625+00	2	2	ongoing	2026-12-27 10:12:12.709543+00	\N	2027-01-05 10:12:12.706557+00	\N	\N	\N	\N	\N	0	\N	2	\N	\N	\N	\N	2026-12-27 10:12:12.709543+00	969692574395
c6bd4fae-4e02-46a6-aa77-c85ef32eecec	KeyError	<value>	shipping/tasks.py:resolved	shipping.resolved	01a2b6fc-8766-77c8-a8b8-7bde52daeef9	KeyError: 'x'	'x'	2026-12-27 10:12:12.776076+00	2026-12-27 10:12:12.844458+00	2	2	resolved	2026-12-27 10:12:12.88221+00	\N	\N	\N	\N	\N	\N	\N	0	\N	2	\N	\N	\N	\N	\N	969692574395
2e41f4b3-cfd8-4e85-9cd5-e098024d46e1	KeyError	<value>	shipping/tasks.py:regressed	shipping.regressed	01a2b6fc-87d8-7756-a468-82b784daedd3	KeyError: 'x'	'x'	2026-12-27 10:12:12.889667+00	2026-12-27 10:12:12.953048+00	4	4	regressed	2026-12-27 10:12:12.934436+00	\N	\N	\N	\N	\N	\N	\N	0	\N	3	\N	\N	\N	\N	\N	969692574395
accd093b-73ad-4cc3-b5d6-c0bb55dc8516	KeyError	<value>	shipping/tasks.py:fixed	shipping.fixed	01a2b6fc-882a-7561-9c98-347979d7a56a	KeyError: 'x'	'x'	2026-12-27 10:12:12.971931+00	2026-12-27 10:12:12.992805+00	2	2	fixed	2026-12-27 10:12:13.00879+00	\N	\N	\N	\N	\N	\N	2	0	\N	2	\N	\N	\N	\N	\N	969692574395
b7542d02-5590-426d-9ad5-4d7cbbc8d971	KeyError	<value>	shipping/tasks.py:kept	shipping.kept	01a2b6fc-8858-7006-be6f-2ea0801b13b7	KeyError: 'x'	'x'	2026-12-27 10:12:13.018044+00	2026-12-27 10:12:13.086915+00	4	4	new	2026-12-27 10:12:13.027559+00	\N	\N	\N	\N	\N	\N	\N	0	\N	2	\N	\N	\N	\N	\N	969692574395
492e36bd-3ef1-4986-9cf6-bd953ea6ce2e	TimeLimitExceeded	TimeLimitExceeded(<number>,)		shipping.slow_b	01a2b6fc-88c9-70d7-964a-a046b91f45a5	TimeLimitExceeded: TimeLimitExceeded(30,)	TimeLimitExceeded(30,)	2026-12-27 10:12:13.130841+00	2026-12-27 10:12:13.170915+00	3	3	new	2026-12-27 10:12:13.137757+00	\N	\N	\N	\N	\N	\N	\N	0	\N	1	\N	\N	\N	\N	\N	969692574395
9fcdbed3-6d29-44ba-a0d3-f299ad3ecbb8	KeyError	<value>	shipping/tasks.py:joined	shipping.joined	01a2b6fc-8903-77ba-8afc-593272c67e26	KeyError: 'x'	'x'	2026-12-27 10:12:13.188811+00	2026-12-27 10:12:13.188811+00	1	1	new	2026-12-27 10:12:13.195799+00	\N	\N	\N	\N	\N	\N	\N	0	\N	1	\N	\N	\N	\N	\N	969692574395
73cd4d01-2c1d-4e3b-b53a-d0f86da83cb7	KeyError	<value>		shipping.joined	01a2b6fc-8917-773f-95d3-b527f9ebc1a2	KeyError: 'x'	'x'	2026-12-27 10:12:13.208795+00	2026-12-27 10:12:13.208795+00	1	0	held	2026-12-27 10:12:13.226846+00	olga2	\N	\N	\N	\N	\N	\N	2	2026-12-27 10:12:13.226846+00	2	\N	\N	\N	\N	\N	969692574395
2c6efc05-f2be-4be4-a901-0855108eee5c	The sample letter was purged			shipping.purged_frameless	\N	The sample letter was purged		2026-12-27 10:12:13.305457+00	2026-12-27 10:12:13.305457+00	0	0	held	2026-12-27 10:12:13.323284+00	olga2	\N	\N	\N	\N	\N	\N	2	2026-12-27 10:12:13.323284+00	2	\N	\N	\N	\N	\N	969692574395
57e7f57b-5348-4a99-89a9-de470413b7b3	ClientError		shipping/tasks.py:purged_code	shipping.purged_code	\N	The sample letter was purged		2026-12-27 10:12:13.272855+00	2026-12-27 10:12:13.272855+00	0	0	held	2026-12-27 10:12:13.29155+00	olga2	\N	\N	\N	\N	\N	\N	2	2026-12-27 10:12:13.29155+00	2	\N	\N	\N	\N	\N	969692574395
666698cd-0d8a-4bd9-b4e4-a9ef79d64b94	KeyError		shipping/tasks.py:purged	shipping.purged	\N	The sample letter was purged		2026-12-27 10:12:13.241707+00	2026-12-27 10:12:13.241707+00	0	0	held	2026-12-27 10:12:13.259361+00	olga2	\N	\N	\N	\N	\N	\N	2	2026-12-27 10:12:13.259361+00	2	\N	\N	\N	\N	\N	969692574395
bf11910b-aed4-475e-b055-80e33c785e7f	OverflowError			shipping.purged_installed	\N	The sample letter was purged		2026-12-27 10:12:13.337262+00	2026-12-27 10:12:13.337262+00	0	0	held	2026-12-27 10:12:13.360328+00	olga2	\N	\N	\N	\N	\N	\N	2	2026-12-27 10:12:13.360328+00	2	\N	\N	\N	\N	\N	969692574395
\.
COPY deadletters_group_fingerprints FROM stdin;
107343b46f0940e8	3	4bcf2bda-ccb0-4f99-84c7-caffbeb22413
5d4e7fb3a98d3c91	3	b8dfeff4-0448-4c3d-a6a8-8984de9824a1
d59fb1ddb8641081	3	c6bd4fae-4e02-46a6-aa77-c85ef32eecec
a1557c4e22bcda68	3	2e41f4b3-cfd8-4e85-9cd5-e098024d46e1
f06111ce7c01ab33	3	accd093b-73ad-4cc3-b5d6-c0bb55dc8516
b981156798fc6d01	3	b7542d02-5590-426d-9ad5-4d7cbbc8d971
2bdf26843a4d3398	3	b7542d02-5590-426d-9ad5-4d7cbbc8d971
d5a21b05c8feced6	3	492e36bd-3ef1-4986-9cf6-bd953ea6ce2e
440bcd4937fc9c1e	3	9fcdbed3-6d29-44ba-a0d3-f299ad3ecbb8
76e558c4660062ca	3	73cd4d01-2c1d-4e3b-b53a-d0f86da83cb7
57272a100100a9b9	3	666698cd-0d8a-4bd9-b4e4-a9ef79d64b94
fd79bf1d43501e8a	3	57e7f57b-5348-4a99-89a9-de470413b7b3
dc292829c539e3b2	3	2c6efc05-f2be-4be4-a901-0855108eee5c
d10a69e9a160ff8b	3	bf11910b-aed4-475e-b055-80e33c785e7f
\.
COPY deadletters_group_aliases FROM stdin;
15f8030b-09a6-4f7f-9b0b-f11dc64f4fb9	olga2	2026-12-27 10:12:13.111596+00	{"group": "[{\\"model\\": \\"deadletters.failuregroup\\", \\"pk\\": \\"15f8030b-09a6-4f7f-9b0b-f11dc64f4fb9\\", \\"fields\\": {\\"title\\": \\"KeyError\\", \\"pattern\\": \\"<value>\\", \\"location\\": \\"shipping/tasks.py:merged\\", \\"message_type\\": \\"shipping.merged\\", \\"sample_letter_id\\": \\"01a2b6fc-8886-7329-8dd3-0233e2864e13\\", \\"sample_line\\": \\"KeyError: 'x'\\", \\"sample_message\\": \\"'x'\\", \\"first_seen_at\\": \\"2026-12-27T10:12:13.064Z\\", \\"last_seen_at\\": \\"2026-12-27T10:12:13.086Z\\", \\"letters\\": 2, \\"open_letters\\": 2, \\"state\\": \\"new\\", \\"state_at\\": \\"2026-12-27T10:12:13.072Z\\", \\"owner\\": null, \\"muted_until\\": null, \\"muted_until_generation\\": null, \\"muted_until_count\\": null, \\"muted_at\\": null, \\"ticket\\": null, \\"runbook\\": null, \\"fixed_in_generation\\": null, \\"operator_disposition\\": 0, \\"held_at\\": null, \\"held_sources\\": null, \\"muted_sources\\": null, \\"fixed_sources\\": null, \\"row_version\\": 1, \\"rules_version\\": \\"969692574395\\", \\"search_text\\": null}}]", "notes": [], "aliases": [], "fingerprints": [["2bdf26843a4d3398", 3]]}	b7542d02-5590-426d-9ad5-4d7cbbc8d971
\.
COPY deadletters_group_counts FROM stdin;
107343b46f0940e8	3	shipping	0	0	0
107343b46f0940e8	3	shipping	2	2	2
5d4e7fb3a98d3c91	3	shipping	0	0	2
d59fb1ddb8641081	3	shipping	0	0	2
a1557c4e22bcda68	3	shipping	0	0	4
f06111ce7c01ab33	3	shipping	0	0	2
b981156798fc6d01	3	shipping	0	0	2
2bdf26843a4d3398	3	shipping	0	0	2
d5a21b05c8feced6	3	shipping	0	0	3
440bcd4937fc9c1e	3	shipping	0	0	1
76e558c4660062ca	3	shipping	0	0	0
76e558c4660062ca	3	shipping	2	2	1
57272a100100a9b9	3	shipping	0	0	0
fd79bf1d43501e8a	3	shipping	0	0	0
dc292829c539e3b2	3	shipping	0	0	0
57272a100100a9b9	3	shipping	2	2	0
d10a69e9a160ff8b	3	shipping	0	0	0
dc292829c539e3b2	3	shipping	2	2	0
fd79bf1d43501e8a	3	shipping	2	2	0
\.
COPY deadletters_source_counts FROM stdin;
shipping	0	0	18
shipping	2	2	3
\.
COPY deadletters_fingerprint_sources FROM stdin;
shipping	107343b46f0940e8	3	2026-12-27 10:12:12.466416+00	2026-12-27 10:12:12.531626+00	2026-12-27 10:12:12.500924+00	\N
shipping	5d4e7fb3a98d3c91	3	2026-12-27 10:12:12.59824+00	2026-12-27 10:12:12.657625+00	2026-12-27 10:12:12.615825+00	\N
shipping	d59fb1ddb8641081	3	2026-12-27 10:12:12.776076+00	2026-12-27 10:12:12.844458+00	2026-12-27 10:12:12.810632+00	\N
shipping	a1557c4e22bcda68	3	2026-12-27 10:12:12.889667+00	2026-12-27 10:12:12.953048+00	2026-12-27 10:12:12.897777+00	2026-12-27 10:12:12.934436+00
shipping	f06111ce7c01ab33	3	2026-12-27 10:12:12.971931+00	2026-12-27 10:12:12.992805+00	2026-12-27 10:12:12.979451+00	\N
shipping	b981156798fc6d01	3	2026-12-27 10:12:13.018044+00	2026-12-27 10:12:13.042938+00	2026-12-27 10:12:13.027559+00	\N
shipping	2bdf26843a4d3398	3	2026-12-27 10:12:13.064088+00	2026-12-27 10:12:13.086915+00	2026-12-27 10:12:13.072347+00	\N
shipping	d5a21b05c8feced6	3	2026-12-27 10:12:13.130841+00	2026-12-27 10:12:13.170915+00	2026-12-27 10:12:13.137757+00	\N
shipping	440bcd4937fc9c1e	3	2026-12-27 10:12:13.188811+00	2026-12-27 10:12:13.188811+00	2026-12-27 10:12:13.195799+00	\N
shipping	76e558c4660062ca	3	2026-12-27 10:12:13.208795+00	2026-12-27 10:12:13.208795+00	2026-12-27 10:12:13.216714+00	\N
shipping	57272a100100a9b9	3	2026-12-27 10:12:13.241707+00	2026-12-27 10:12:13.241707+00	2026-12-27 10:12:13.249471+00	\N
shipping	fd79bf1d43501e8a	3	2026-12-27 10:12:13.272855+00	2026-12-27 10:12:13.272855+00	2026-12-27 10:12:13.279875+00	\N
shipping	dc292829c539e3b2	3	2026-12-27 10:12:13.305457+00	2026-12-27 10:12:13.305457+00	2026-12-27 10:12:13.312725+00	\N
shipping	d10a69e9a160ff8b	3	2026-12-27 10:12:13.337262+00	2026-12-27 10:12:13.337262+00	2026-12-27 10:12:13.348278+00	\N
\.
COPY deadletters_group_hours FROM stdin;
107343b46f0940e8	3	2026-12-27 10:00:00+00	1	2	shipping
5d4e7fb3a98d3c91	3	2026-12-27 10:00:00+00	1	2	shipping
d59fb1ddb8641081	3	2026-12-27 10:00:00+00	1	2	shipping
a1557c4e22bcda68	3	2026-12-27 10:00:00+00	1	4	shipping
f06111ce7c01ab33	3	2026-12-27 10:00:00+00	1	2	shipping
b981156798fc6d01	3	2026-12-27 10:00:00+00	1	2	shipping
2bdf26843a4d3398	3	2026-12-27 10:00:00+00	1	2	shipping
d5a21b05c8feced6	3	2026-12-27 10:00:00+00	1	3	shipping
440bcd4937fc9c1e	3	2026-12-27 10:00:00+00	1	1	shipping
76e558c4660062ca	3	2026-12-27 10:00:00+00	1	1	shipping
57272a100100a9b9	3	2026-12-27 10:00:00+00	1	1	shipping
fd79bf1d43501e8a	3	2026-12-27 10:00:00+00	1	1	shipping
dc292829c539e3b2	3	2026-12-27 10:00:00+00	1	1	shipping
d10a69e9a160ff8b	3	2026-12-27 10:00:00+00	1	1	shipping
\.
COPY deadletters_notes FROM stdin;
2	\N	Ask customer ann-42 first	olga2	2026-12-27 10:12:12.582041+00	\N	4bcf2bda-ccb0-4f99-84c7-caffbeb22413
3	\N	Ask customer ann-42 first	olga2	2026-12-27 10:12:13.233972+00	\N	73cd4d01-2c1d-4e3b-b53a-d0f86da83cb7
4	\N	Ask customer ann-42 first	olga2	2026-12-27 10:12:13.267169+00	\N	666698cd-0d8a-4bd9-b4e4-a9ef79d64b94
5	\N	Ask customer ann-42 first	olga2	2026-12-27 10:12:13.300172+00	\N	57e7f57b-5348-4a99-89a9-de470413b7b3
6	\N	Ask customer ann-42 first	olga2	2026-12-27 10:12:13.330144+00	\N	2c6efc05-f2be-4be4-a901-0855108eee5c
7	\N	Ask customer ann-42 first	olga2	2026-12-27 10:12:13.36757+00	\N	bf11910b-aed4-475e-b055-80e33c785e7f
\.
SELECT setval(pg_get_serial_sequence('deadletters_notes', 'id'), max(id)) FROM deadletters_notes;
COPY deadletters_alert_rules FROM stdin;
1	new_group	new_group	chat		60	2	t	2026-12-27 10:12:11.931653+00	
2	new_group	new_group	chat		60	2	t	2026-12-27 10:12:11.932889+00	shipping
3	new_group	new_group	chat	shipping.	60	2	t	2026-12-27 10:12:11.933522+00	
4	new_group	new_group	chat	shipping.slow_a	60	2	t	2026-12-27 10:12:11.934095+00	
5	regression	regression	chat		60	2	t	2026-12-27 10:12:11.934616+00	
6	regression	regression	chat		60	2	t	2026-12-27 10:12:11.935159+00	shipping
7	regression	regression	chat	shipping.	60	2	t	2026-12-27 10:12:11.935601+00	
8	regression	regression	chat	shipping.slow_a	60	2	t	2026-12-27 10:12:11.936043+00	
9	spike	spike	chat		60	2	t	2026-12-27 10:12:11.936457+00	
10	spike	spike	chat		60	2	t	2026-12-27 10:12:11.936855+00	shipping
11	spike	spike	chat	shipping.	60	2	t	2026-12-27 10:12:11.93728+00	
12	spike	spike	chat	shipping.slow_a	60	2	t	2026-12-27 10:12:11.93772+00	
\.
SELECT setval(pg_get_serial_sequence('deadletters_alert_rules', 'id'), max(id)) FROM deadletters_alert_rules;
COPY deadletters_alerts FROM stdin;
1	new_group:9fcdbed3-6d29-44ba-a0d3-f299ad3ecbb8	2026-12-27 10:12:13.456685+00	1
2	new_group:492e36bd-3ef1-4986-9cf6-bd953ea6ce2e	2026-12-27 10:12:13.456685+00	1
3	new_group:b7542d02-5590-426d-9ad5-4d7cbbc8d971	2026-12-27 10:12:13.456685+00	1
4	new_group:shipping:bf11910b-aed4-475e-b055-80e33c785e7f	2026-12-27 10:12:13.489249+00	2
5	new_group:shipping:2c6efc05-f2be-4be4-a901-0855108eee5c	2026-12-27 10:12:13.489249+00	2
6	new_group:shipping:57e7f57b-5348-4a99-89a9-de470413b7b3	2026-12-27 10:12:13.489249+00	2
7	new_group:shipping:666698cd-0d8a-4bd9-b4e4-a9ef79d64b94	2026-12-27 10:12:13.489249+00	2
8	new_group:shipping:73cd4d01-2c1d-4e3b-b53a-d0f86da83cb7	2026-12-27 10:12:13.489249+00	2
9	new_group:shipping:9fcdbed3-6d29-44ba-a0d3-f299ad3ecbb8	2026-12-27 10:12:13.489249+00	2
10	new_group:shipping:492e36bd-3ef1-4986-9cf6-bd953ea6ce2e	2026-12-27 10:12:13.489249+00	2
11	new_group:shipping:b7542d02-5590-426d-9ad5-4d7cbbc8d971	2026-12-27 10:12:13.489249+00	2
12	new_group:shipping:accd093b-73ad-4cc3-b5d6-c0bb55dc8516	2026-12-27 10:12:13.489249+00	2
13	new_group:shipping:2e41f4b3-cfd8-4e85-9cd5-e098024d46e1	2026-12-27 10:12:13.489249+00	2
14	new_group:shipping:c6bd4fae-4e02-46a6-aa77-c85ef32eecec	2026-12-27 10:12:13.489249+00	2
15	new_group:shipping:4bcf2bda-ccb0-4f99-84c7-caffbeb22413	2026-12-27 10:12:13.489249+00	2
16	new_group:9fcdbed3-6d29-44ba-a0d3-f299ad3ecbb8	2026-12-27 10:12:13.503295+00	3
17	new_group:492e36bd-3ef1-4986-9cf6-bd953ea6ce2e	2026-12-27 10:12:13.503295+00	3
18	new_group:b7542d02-5590-426d-9ad5-4d7cbbc8d971	2026-12-27 10:12:13.503295+00	3
19	regression:2e41f4b3-cfd8-4e85-9cd5-e098024d46e1:1798366332.934436	2026-12-27 10:12:13.524965+00	5
20	regression:shipping:2e41f4b3-cfd8-4e85-9cd5-e098024d46e1:1798366332.934436	2026-12-27 10:12:13.536836+00	6
21	regression:2e41f4b3-cfd8-4e85-9cd5-e098024d46e1:1798366332.934436	2026-12-27 10:12:13.54727+00	7
22	spike:492e36bd-3ef1-4986-9cf6-bd953ea6ce2e	2026-12-27 10:12:13.565563+00	9
23	spike:b7542d02-5590-426d-9ad5-4d7cbbc8d971	2026-12-27 10:12:13.565563+00	9
24	spike:accd093b-73ad-4cc3-b5d6-c0bb55dc8516	2026-12-27 10:12:13.565563+00	9
25	spike:2e41f4b3-cfd8-4e85-9cd5-e098024d46e1	2026-12-27 10:12:13.565563+00	9
26	spike:c6bd4fae-4e02-46a6-aa77-c85ef32eecec	2026-12-27 10:12:13.565563+00	9
27	spike:4bcf2bda-ccb0-4f99-84c7-caffbeb22413	2026-12-27 10:12:13.565563+00	9
28	spike:shipping:492e36bd-3ef1-4986-9cf6-bd953ea6ce2e	2026-12-27 10:12:13.582693+00	10
29	spike:shipping:b7542d02-5590-426d-9ad5-4d7cbbc8d971	2026-12-27 10:12:13.582693+00	10
30	spike:shipping:accd093b-73ad-4cc3-b5d6-c0bb55dc8516	2026-12-27 10:12:13.582693+00	10
31	spike:shipping:2e41f4b3-cfd8-4e85-9cd5-e098024d46e1	2026-12-27 10:12:13.582693+00	10
32	spike:shipping:c6bd4fae-4e02-46a6-aa77-c85ef32eecec	2026-12-27 10:12:13.582693+00	10
33	spike:shipping:4bcf2bda-ccb0-4f99-84c7-caffbeb22413	2026-12-27 10:12:13.582693+00	10
34	spike:492e36bd-3ef1-4986-9cf6-bd953ea6ce2e	2026-12-27 10:12:13.600498+00	11
35	spike:b7542d02-5590-426d-9ad5-4d7cbbc8d971	2026-12-27 10:12:13.600498+00	11
36	spike:accd093b-73ad-4cc3-b5d6-c0bb55dc8516	2026-12-27 10:12:13.600498+00	11
37	spike:2e41f4b3-cfd8-4e85-9cd5-e098024d46e1	2026-12-27 10:12:13.600498+00	11
38	spike:c6bd4fae-4e02-46a6-aa77-c85ef32eecec	2026-12-27 10:12:13.600498+00	11
39	spike:4bcf2bda-ccb0-4f99-84c7-caffbeb22413	2026-12-27 10:12:13.600498+00	11
\.
SELECT setval(pg_get_serial_sequence('deadletters_alerts', 'id'), max(id)) FROM deadletters_alerts;
COPY deadletters_generations FROM stdin;
2	shipping	1	{}	{}	2026-12-27 10:12:12.466416+00	2026-12-27 10:12:13.337262+00	\N	\N	shipping
27	shipping	2	{}	{}	2026-12-27 10:12:13.384287+00	2026-12-27 10:12:13.384287+00	\N	\N	shipping
\.
SELECT setval(pg_get_serial_sequence('deadletters_generations', 'id'), max(id)) FROM deadletters_generations;
COPY deadletters_recovery_runs FROM stdin;
01a2b6fc-89ee-759a-961e-7305a9370b11	replay	stopped	{"replay": {"build": "2", "group": "accd093b-73ad-4cc3-b5d6-c0bb55dc8516", "source": "shipping"}}	Retry of group accd093b-73ad-4cc3-b5d6-c0bb55dc8516 on build 2	{"ramp": 4.0, "rate": null, "canary": 5, "in_flight": 1000, "starts_at": null, "stop_share": 0.2, "skip_warned": false, "include_held": false, "wait_seconds": 0, "stop_failures": 10, "deadline_seconds": 3600}			accd093b-73ad-4cc3-b5d6-c0bb55dc8516	2	build 2			2026-12-27 10:12:13.424124+00	2026-12-27 10:12:13.421175+00	\N	\N	{}	\N	2026-12-27 10:12:13.444535+00	0	\N	by_user	{"user": "olga2"}	\N	\N	3	\N	{}	0	\N	shipping	\N	\N	f	\N	\N	\N	0	\N	\N
\.
