"""The ASGI application of `deadletters web`, which passes each request to a pool of threads that run Django.

Browsers use the pool `_pages`. Programs, such as workers that report failures and other API clients, use `_programs`.
The pools are separate so that neither kind of client can block the other. `gateway` explains how a pool works.
"""

from deadletters.standalone.wsgi import application as wsgi_application  # isort: skip (It sets up Django.)

from django.conf import settings

from deadletters.conf import conf
from deadletters.contrib.api.workers import RECORD_OVERHEAD_BYTES
from deadletters.standalone.gateway import Message, Pool, Receive, Send, is_from_program
from queues.conf import conf as queues_conf

# Browsers get a third of the threads, and programs get the rest.
PAGE_THREADS = max(conf().web_threads // 3, 1)
PROGRAM_THREADS = max(conf().web_threads - PAGE_THREADS, 1)

# A pool reads the whole body before the request is authenticated, so it needs a size limit. These limits are generous,
# because the views enforce stricter limits with better error messages.
MAX_PAGE_BODY_BYTES = 4 * settings.DATA_UPLOAD_MAX_MEMORY_SIZE
MAX_PROGRAM_BODY_BYTES = 2 * queues_conf().max_payload_bytes + RECORD_OVERHEAD_BYTES

_pages = Pool(wsgi_application, threads=PAGE_THREADS, max_body_bytes=MAX_PAGE_BODY_BYTES)
_programs = Pool(
    wsgi_application, threads=PROGRAM_THREADS, max_body_bytes=MAX_PROGRAM_BODY_BYTES, needs_token=True, yields_to=_pages
)
# Health checks must not wait behind other requests. After a late answer, the server could be restarted or taken out of
# its load balancer. Each check has its own thread, because /readyz waits for the database and /healthz must not.
_probes = {path: Pool(wsgi_application, threads=1, max_body_bytes=0) for path in ("/healthz", "/readyz")}


async def application(scope: Message, receive: Receive, send: Send) -> None:
    """Pass an HTTP request to the thread pool for health checks, programs or browsers."""
    default_pool = _programs if is_from_program(scope) else _pages
    pool = _probes.get(scope["path"], default_pool)
    await pool(scope, receive, send)
