"""The entry point of `deadletters web`. Programs and browsers have separate threads, so neither blocks the other."""

from deadletters.standalone.wsgi import application as wsgi_application  # isort: skip (It sets up Django.)

from django.conf import settings

from deadletters.api.workers import RECORD_OVERHEAD_BYTES
from deadletters.conf import conf
from deadletters.standalone.gateway import Message, Pool, Receive, Send, is_from_program
from queues.conf import conf as queues_conf

PAGE_THREADS = max(conf().web_threads // 3, 1)
WORKER_THREADS = max(conf().web_threads - PAGE_THREADS, 1)

# Bodies are read before authentication. The views have their own limits within these, and explain them better.
MAX_PAGE_BODY_BYTES = 4 * settings.DATA_UPLOAD_MAX_MEMORY_SIZE
MAX_WORKER_BODY_BYTES = 2 * queues_conf().max_payload_bytes + RECORD_OVERHEAD_BYTES

_pages = Pool(wsgi_application, threads=PAGE_THREADS, max_body_bytes=MAX_PAGE_BODY_BYTES)
_workers = Pool(
    wsgi_application, threads=WORKER_THREADS, max_body_bytes=MAX_WORKER_BODY_BYTES, needs_token=True, yields_to=_pages
)
# A late probe gets a busy server restarted, or taken out of its load balancer. Only /readyz waits for the database.
_probes = {path: Pool(wsgi_application, threads=1, max_body_bytes=0) for path in ("/healthz", "/readyz")}


async def application(scope: Message, receive: Receive, send: Send) -> None:
    """Handle an HTTP request."""
    default_pool = _workers if is_from_program(scope) else _pages
    pool = _probes.get(scope["path"], default_pool)
    await pool(scope, receive, send)
