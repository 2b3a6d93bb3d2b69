"""Samples for measuring the masking rules, written without reading those rules. Secrets are built at run time."""

import base64
import json
import random
import string
import uuid
import zlib

_random = random.Random(48213)
ALNUM = string.ascii_letters + string.digits
BASE32 = string.ascii_uppercase + "234567"
WORDS = ["maple", "harbor", "winter", "falcon", "copper", "meadow", "orange", "tunnel", "velvet", "rocket", "island"]


def chars(n, alphabet=ALNUM):
    return "".join(_random.choices(alphabet, k=n))


def hexes(n):
    return chars(n, "0123456789abcdef")


def digits(n):
    return chars(1, "123456789") + chars(n - 1, string.digits)


def urlsafe(n):
    return chars(n, ALNUM + "-_")


def b64(data):
    """Base64 of a text, or of that many random bytes."""
    return base64.b64encode(data.encode() if isinstance(data, str) else _random.randbytes(data)).decode()


def uid():
    return str(uuid.UUID(int=_random.getrandbits(128), version=4))


def words(n, separator=""):
    return separator.join(_random.sample(WORDS, n))


def human():
    return words(1).title() + digits(4) + "!"


def strong():
    return chars(5) + chars(1, "!#$%*") + chars(6) + chars(1, "^&+~") + chars(5)


def jwt():
    parts = [{"alg": "HS256", "typ": "JWT"}, {"sub": digits(7), "exp": 1767225600}]
    return ".".join(
        [base64.urlsafe_b64encode(json.dumps(p).encode()).decode().rstrip("=") for p in parts] + [urlsafe(43)]
    )


def github(kind):
    body, alphabet = chars(30), string.digits + string.ascii_uppercase + string.ascii_lowercase
    crc = zlib.crc32(body.encode())
    return "gh" + kind + "_" + body + "".join(alphabet[crc // 62**i % 62] for i in range(5, -1, -1))


def luhn(prefix, length, separator=""):
    body = prefix + chars(length - len(prefix) - 1, string.digits)
    total = sum(sum(divmod(int(d) * (2 - i % 2), 10)) for i, d in enumerate(reversed(body)))
    number = body + str(-total % 10)
    return separator.join(number[i : i + 4] for i in range(0, length, 4))


def pem(kind):
    """A template of a PEM block, with <> for one line of its body."""
    begin, end = ("-" * 5 + f"{edge} {kind} KEY" + "-" * 5 for edge in ("BEGIN", "END"))
    return "\n".join([begin, b64(48), "<>", b64(48), b64(20), end, ""])


def url(scheme, user, rest):
    """A template of a URL, with <> for its password."""
    return scheme + "://" + user + ":<>" + "@" + rest


def text(label, template, value):
    return label, template.replace("<>", value), value


def field(label, name, value, template="<>"):
    """A payload with the value, set in the template, under the name. A slash in the name nests."""
    document = template.replace("<>", value)
    for part in reversed(name.split("/")):
        document = {part: document}
    return label, document, value


def payload(label, build, value):
    return label, build(value), value


SECRETS = [
    # Fields whose names say what they hold.
    field("signup password", "user/password", human()),
    field("camel-case new password", "input/newPassword", words(2) + digits(2)),
    field("database password variable", "env/DB_PASS", strong()),
    field("nodemailer password", "transport/auth/pass", chars(16, string.ascii_lowercase)),
    field("key passphrase", "sftp/passphrase", words(4, " ")),
    field("entra client secret", "AzureAd/ClientSecret", chars(3) + "8Q" + "~" + urlsafe(34)),
    field("google access token", "access_token", "ya" + "29." + urlsafe(140)),
    field("google refresh token", "oauth/refresh_token", "1/" + "/0" + urlsafe(100)),
    field("aws secret key", "Credentials/SecretAccessKey", b64(30)),
    field("aws session token", "aws_session_token", b64(240)),
    field("datadog key header", "headers/DD-API-KEY", hexes(32)),
    field("twilio auth token", "twilio/authToken", hexes(32)),
    field("bearer header", "headers/Authorization", jwt(), "Bearer <>"),
    field("basic header", "headers/proxy-authorization", b64("relay:" + chars(14)), "Basic <>"),
    field("cookie header", "headers/Cookie", chars(32).lower(), "locale=en; sessionid=<>; theme=dark"),
    field("azure subscription key", "headers/Ocp-Apim-Subscription-Key", hexes(32)),
    field("service account key", "service_account/private_key", b64(48), pem("PRIVATE")),
    field("card number", "payment/card/number", luhn("4", 16)),
    field("card security code", "payment/cvv", digits(4)),
    field("one-time code", "otp", digits(6)),
    field("verification code", "template_data/verification_code", digits(6)),
    field("totp seed", "mfa/totp_secret", chars(32, BASE32)),
    field("card pin", "activation/pin", digits(4)),
    field("encryption key", "encryptionKey", b64(32)),
    field("stripe webhook secret", "endpoint/signing_secret", "wh" + "sec_" + chars(32)),
    payload("recovery codes", lambda v: {"recovery_codes": [v, hexes(5) + "-" + hexes(5)]}, hexes(5) + "-" + hexes(5)),
    payload("name and value pair", lambda v: {"env": [{"name": "POSTGRES_PASSWORD", "value": v}]}, chars(20)),
    # Fields with bland names.
    field("stripe live key", "account/key", "sk" + "_live_" + chars(99)),
    payload("github token in arguments", lambda v: {"task": "sync_repo", "args": ["acme/shop", v]}, github("p")),
    field("slack bot token", "config/bot", "xo" + "xb-" + digits(12) + "-" + digits(13) + "-" + chars(24)),
    field("sendgrid key", "provider/value", "S" + "G." + urlsafe(22) + "." + urlsafe(43)),
    field("anthropic key", "settings/llm", "sk-" + "ant-" + "api03-" + urlsafe(93) + "AA"),
    field("shopify token", "shop/access", "shp" + "at_" + hexes(32)),
    field("hugging face token", "kwargs/hub", "h" + "f_" + chars(34, string.ascii_letters)),
    field("digitalocean token", "integration/value", "do" + "p_v1_" + hexes(64)),
    field("mailchimp key", "list/key", hexes(32) + "-us" + "14"),
    field("databricks token", "workspace/pat", "da" + "pi" + hexes(32)),
    field("jwt as data", "data", jwt()),
    field("postgres url", "target", chars(18), url("postgresql", "reports", "db.internal:5432/sales")),
    field("mongodb url", "source/uri", chars(16), url("mongodb+srv", "app", "cluster0.example.net/shop?w=majority")),
    field("azure storage string", "storage", b64(64), "AccountName=acmefiles;Account" + "Key=<>;EndpointSuffix=x.net"),
    field(
        "slack webhook",
        "notify/url",
        chars(24),
        "https://hooks." + "slack.com/services/T" + chars(10, BASE32) + "/B" + chars(10, BASE32) + "/<>",
    ),
    field(
        "presigned s3 url",
        "download",
        hexes(64),
        "https://acme.s3.amazonaws.com/export.csv?X-Amz-Expires=3600&X-Amz-SignedHeaders=host&X-Amz-Signature=<>",
    ),
    field("reset link", "link", urlsafe(43), "https://app.example.com/account/reset?token=<>&lang=en"),
    field("magic link path", "cta_url", urlsafe(40), "https://app.example.com/auth/magic-link/<>"),
    field("code in an sms", "sms/body", digits(6), "Your Acme verification code is <>. It expires in 10 minutes."),
    field("card in a note", "ticket/note", luhn("55", 16, " "), "Customer asks to charge <> instead, exp 09/28"),
    field("json inside a string", "Message", human(), '{"login":"svc_import","password":"<>","remember":true}'),
    field("form body", "request/body", urlsafe(40), "grant_type=client_credentials&client_id=shop&client_secret=<>"),
    field("ssh key as file content", "file/content", b64(48), pem("OPENSSH PRIVATE")),
    # Error and log text.
    text("openai key", "openai.AuthenticationError: Incorrect API key provided: <>.", "sk-" + "proj-" + urlsafe(156)),
    text(
        "stripe restricted key",
        "Stripe::AuthenticationError: Expired API Key provided: <>",
        "rk" + "_live_" + chars(99),
    ),
    text(
        "google key in a query",
        "403 Client Error: Forbidden for url: https://maps.googleapis.com/maps/api/geocode/json?address=Berlin&key=<>",
        "AI" + "za" + urlsafe(35),
    ),
    text(
        "git remote",
        "fatal: unable to access '"
        + url("https", "x-access-token", "github.com/acme/shop.git/")
        + "': The requested URL returned error: 403",
        github("s"),
    ),
    text(
        "github fine-grained token",
        "RequestError [HttpError]: Bad credentials (using <>)",
        "github" + "_pat_" + chars(22) + "_" + chars(59),
    ),
    text(
        "gitlab curl header",
        "+ curl -fsS --header 'PRIVATE-TOKEN: <>' https://gitlab.example.com/api/v4/projects",
        "gl" + "pat-" + urlsafe(20),
    ),
    text("npmrc line", "npm ERR! invalid config //registry.npmjs.org/:_authToken=<>", "np" + "m_" + chars(36)),
    text(
        "twine arguments",
        "CalledProcessError: Command '['twine', 'upload', '-u', '__token__', '-p', '<>']' "
        "returned non-zero exit status 1.",
        "py" + "pi-" + "AgEIcHlw" + "aS5vcmc" + urlsafe(150),
    ),
    text("vault token", "vault: renew-self failed for <>: Code: 403. permission denied", "hv" + "s." + urlsafe(95)),
    text(
        "telegram url",
        'Post "https://api.telegram.org/bot<>/sendMessage": context deadline exceeded',
        digits(10) + ":A" + "A" + urlsafe(33),
    ),
    text(
        "discord webhook",
        "429 Too Many Requests: POST https://discord.com/api/" + "webhooks/" + digits(19) + "/<>",
        urlsafe(68),
    ),
    text(
        "mailgun curl user",
        "+ curl -s --user api:<> https://api.mailgun.net/v3/mg.example.com/messages",
        "ke" + "y-" + hexes(32),
    ),
    text("new relic key", "NerdGraph request rejected for <> (HTTP 401)", "NR" + "AK-" + chars(27, BASE32)),
    text("aws shell export", "+ export AWS_SECRET_ACCESS_KEY=<>\n+ aws s3 sync . s3://acme\nexit status 1", b64(30)),
    text("redis url", "Redis::CannotConnectError: timed out (" + url("rediss", "", "cache:6380/0") + ")", chars(32)),
    text("amqp url", "consumer: Cannot connect to " + url("amqp", "worker", "rabbit:5672//") + ": timed out", words(2)),
    text(
        "mysql url with at sign",
        "Could not connect to " + url("mysql+pymysql", "etl", "10.0.4.7/dw"),
        words(1).title() + "@" + digits(4),
    ),
    text("go mysql dsn", "open db etl:<>@tcp(10.0.4.7:3306)/orders?parseTime=true: connection refused", chars(16)),
    text(
        "jdbc url",
        "java.sql.SQLException: No suitable driver found for "
        "jdbc:postgresql://db:5432/billing?user=billing&password=<>&ssl=true",
        chars(20),
    ),
    text(
        "oracle connect string",
        "ORA-12541: TNS:no listener, url=jdbc:oracle:thin:ledger/<>@ora1:1521/PROD",
        words(1).title() + "_" + digits(4),
    ),
    text(
        "ado.net string",
        "SqlException (0x80131904): cannot open 'Server=sql1;Database=Crm;User Id=crm;Password=<>;'",
        strong(),
    ),
    text("libpq string", "pq: cannot connect: host=db port=5432 user=app password=<> dbname=shop", words(2, "-")),
    text(
        "service bus string",
        "FormatException: Endpoint=sb://acme.servicebus.windows.net/;SharedAccessKeyName=send;SharedAccess" + "Key=<>",
        b64(32),
    ),
    text(
        "azure sas url",
        "RequestFailedException: 403 GET https://acme.blob.core.windows.net/in/a.pdf"
        "?sv=2022-11-02&sp=r&se=2025-03-01&sig=<>",
        chars(20) + "%2B" + chars(22) + "%3D",
    ),
    text("kafka jaas line", 'Invalid JAAS config: PlainLoginModule required username="ingest" password="<>";', b64(48)),
    text(
        "sql create role", "ERROR: role already exists\nSTATEMENT: CREATE ROLE tenant_41 LOGIN PASSWORD '<>'", strong()
    ),
    text("sql identified by", "ERROR 1396 (HY000) in: ALTER USER 'app'@'%' IDENTIFIED BY '<>'", human()),
    text("mysqldump option", "Command failed: mysqldump -h db -u backup -p<> shop", chars(14)),
    text(
        "docker login option",
        "exit status 1: docker login --username acmeci --password <>",
        "dckr" + "_pat_" + urlsafe(27),
    ),
    text("sshpass option", "sshpass -p <> scp out.csv feed@sftp.example.com:/in returned 5", human()),
    text("python dict", "TypeError: login() failed with kwargs {'username': 'svc_erp', 'password': '<>'}", strong()),
    text("ruby hash", 'ArgumentError: invalid options {:host=>"erp.example.com", :api_key=>"<>"}', hexes(40)),
    text("go struct", "invalid config: {Host:smtp.example.com Port:587 User:mailer Password:<> TLS:true}", chars(16)),
    text("java record", "IllegalStateException: rejected OAuthClient[clientId=portal, clientSecret=<>]", uid()),
    text("axios headers", "AxiosError: status code 401\n  headers: {\n    'x-api-key': '<>'\n  }", chars(40)),
    text("soap password", "SOAPFaultException: invalid request <wsse:Password><></wsse:Password>", human()),
    text("yaml excerpt", "yaml.scanner.ScannerError: line 12\n    secret_key_base: <>\n    ^", hexes(128)),
    text("bearer in a dump", "> GET /v2/orders HTTP/1.1\n> Authorization: Bearer <>\n< HTTP/1.1 401", urlsafe(48)),
    text(
        "basic in go headers",
        "upstream 502, headers: map[Accept:[*/*] Authorization:[Basic <>]]",
        b64("shop:" + chars(18)),
    ),
    text("set-cookie", "Unexpected response 302\nSet-Cookie: JSESSIONID=<>; Path=/; HttpOnly", hexes(32).upper()),
    text("jwt in an error", "SecurityTokenMalformedException: IDX12709: unable to read '<>'", jwt()),
    text("rsa key in an error", "ValueError: Could not deserialize key data: " + pem("RSA PRIVATE"), b64(48)),
    text("card in an error", "GatewayError: card <> declined (do_not_honor)", luhn("37", 15)),
    text("otp in a log line", "WARN SMS delivery failed for user 88213, OTP: <>, attempt 3", digits(6)),
    text(
        "password in prose",
        "550 rejected, message was: Welcome! Your temporary password is <> Please change it.",
        chars(10),
    ),
    text(
        "bcrypt hash in a row",
        "NotNullViolation: DETAIL: Failing row contains (812, null, <>, t).",
        "$2" + "b$12$" + chars(53, ALNUM + "./"),
    ),
    text(
        "oauth code in a callback", "OAuthCallbackError: GET /oauth/callback?code=<>&state=checkout failed", urlsafe(36)
    ),
    text("escaped json response", r'Unexpected reply: "{\"access_token\":\"<>\",\"expires_in\":3600}"', chars(40)),
    text(
        "api key in a query",
        "FetchError: request to https://api.example.com/v1/rates?base=EUR&apikey=<> failed",
        hexes(32),
    ),
    text("sentry token", "sentry-cli: error: <> lacks the scope project:releases", "sntr" + "yu_" + hexes(64)),
]

INNOCENT = [
    # Harmless fields with suggestive names.
    field("token type", "token_type", "Bearer"),
    field("token expiry", "token_expires_at", "2025-03-14T09:26:53Z"),
    payload("token limit", lambda v: {"model": "small", "max_tokens": int(v)}, "4096"),
    payload("token usage", lambda v: {"usage": {"prompt_tokens": int(v)}}, "18342"),
    field("token endpoint", "token_url", "https://login.example.com/oauth2/token"),
    field("token symbol", "transfer/tokenSymbol", "USDC"),
    field("password change date", "password_changed_at", "2024-11-02"),
    field("password policy", "passwordPolicy", "strict"),
    payload("password flag", lambda v: {"require_password_reset": json.loads(v)}, "true"),
    field("secret name", "secretName", "billing-db-credentials"),
    field("secret arn", "secret_arn", "arn:aws:secretsmanager:eu-west-1:" + digits(12) + ":secret:prod/billing"),
    field("api key label", "api_key_name", "Warehouse integration"),
    field("key file path", "private_key_path", "/etc/ssl/private/worker.pem"),
    field("auth method", "auth_method", "saml"),
    field("grant type", "grant_type", "refresh_token"),
    field("signature algorithm", "signature_algorithm", "RSA-SHA256"),
    field("delivery signature", "shipping/signature", "adult_required"),
    field("payment authorization status", "authorization_status", "partially_approved"),
    field("cookie consent", "cookie_consent", "essential_only"),
    field("object key", "s3/object/key", "invoices/2025/03/INV-20931.pdf"),
    field("issue key", "issue/key", "OPS-4821"),
    field("routing key", "routing_key", "user.password.reset"),
    field("idempotency key", "headers/Idempotency-Key", uid()),
    field("partition key", "partitionKey", "tenant-4417"),
    field("kms key id", "kms_key_id", uid()),
    field("error code", "error/code", "INVALID_TOKEN"),
    field("boarding pass", "pass_type", "boarding"),
    field("card ending", "card/last4", digits(4)),
    field("indian postal code", "address/pincode", "560034"),
    field("conference session", "session_title", "Opening keynote"),
    # Identifiers, hashes and business data.
    field("order id", "order_id", uid()),
    field("commit", "head_commit/id", hexes(40)),
    field("file checksum", "sha256", hexes(64)),
    field("content md5", "headers/Content-MD5", b64(16)),
    field("trace parent", "headers/traceparent", "00-" + hexes(32) + "-" + hexes(16) + "-01"),
    field("stripe payment id", "payment_intent", "pi_" + chars(24)),
    field("object id", "_id", hexes(24)),
    field("ulid", "event_id", "01J" + chars(23, "0123456789ABCDEFGHJKMNPQRSTVWXYZ")),
    field("snowflake id", "message_id", "12" + digits(17)),
    field("microsecond timestamp", "enqueued_at_us", "174" + digits(13)),
    field("parcel number", "tracking_number", "1Z" + chars(6, BASE32) + digits(10)),
    field("device imei", "device/imei", luhn("35", 15)),
    field("oauth client id", "client_id", uid()),
    field("product code", "item/sku", "SK-2291-BLK-XL"),
    field("promotion code", "discount/code", "SPRING25"),
    field("product title", "item/title", "Secret Garden: basic colouring book"),
    field("mail subject", "subject", "Reset your password within 24 hours"),
    field("public url", "url", "https://shop.example.com/search?keyword=lamp&page=2&utm_source=newsletter"),
    field("url without a password", "database", "postgresql://db.internal:5432/orders?sslmode=require"),
    field("task name", "task", "accounts.tasks.send_password_reset_email"),
    # Diagnostic words.
    text("token expired", "TokenExpiredError: jwt <>", "expired"),
    text("token reason after a colon", "failed to refresh token: <>", "connection refused"),
    text("go token chain", "oauth2: cannot fetch token: <>", "401 Unauthorized"),
    text("jwt claim reason", "invalid token: <>", "audience mismatch"),
    text("aws token", "ClientError (ExpiredToken): The security token <>", "included in the request is expired"),
    text("json parser token", "JsonParseException: Unrecognized token '<>': was expecting a value", "undefined"),
    text("csrf failure", "ActionController::InvalidAuthenticityToken: <>", "CSRF verification failed"),
    text("context length", "BadRequestError: too many tokens: <> (limit 128000)", "131502"),
    text("postgres login", 'FATAL: password <> for user "billing"', "authentication failed"),
    text("mysql login", "ERROR 1045 (28000): Access denied for user 'app'@'10.0.3.4' (using password: <>", "YES)"),
    text("password validation", "ValidationError: password: <>", "must be at least 12 characters"),
    text("password missing", "ArgumentException: Password is <>", "required"),
    text(
        "stripe signature",
        "SignatureVerificationError: <> for payload",
        "No signatures found matching the expected signature",
    ),
    text("signature reason", "webhook rejected, bad signature: <>", "timestamp outside tolerance"),
    text("bearer word", "401 Unauthorized: Bearer <>", "authentication is required"),
    text("bearer challenge", 'WWW-Authenticate: Bearer realm="api", error="<>"', "insufficient_scope"),
    text("basic word", "535 5.7.139 Basic <> for this tenant", "authentication is disabled"),
    text("authorization reason", "rpc error: code = PermissionDenied desc = authorization: <>", "missing role editor"),
    text("kubernetes secret", 'CreateContainerConfigError: secret "<>" not found', "payments-tls"),
    text("missing variable", "KeyError: '<>'", "STRIPE_SECRET_KEY"),
    text("credentials reason", "failed to load credentials: <>", "no EC2 IMDS role found"),
    text("api key state", "403 Forbidden: API key <> on 2025-02-11", "revoked"),
    text("ssh refusal", "git@github.com: Permission denied (<>).", "publickey,password"),
    text("private key reason", "tls: failed to parse private key: <>", "asn1: structure error"),
    text("duplicate key", "UniqueViolation: DETAIL: Key (order_no)=(<>) already exists.", "SO-771204"),
    # Source lines and stack frames.
    text(
        "python token line",
        '  File "/app/auth.py", line 41, in renew\n    token = <>\nKeyError: 0',
        "self.client.fetch_token(scope)",
    ),
    text(
        "python keyword argument",
        '  File "/app/db.py", line 9, in open\n    connect(user=user, password=<>)',
        "settings.DB_PASSWORD",
    ),
    text(
        "python header line",
        '  File "/app/api.py", line 77, in call\n    headers["Authorization"] = f"Bearer <>"',
        "{access_token}",
    ),
    text("node source line", "/app/src/hook.js:18\n  const secret = <>;\n  ^\nTypeError", "config.webhooks.secret"),
    text(
        "java frame",
        "\tat org.springframework.security.crypto.bcrypt.BCryptPasswordEncoder.encode(<>)",
        "BCryptPasswordEncoder.java:107",
    ),
    text(
        "dotnet frame",
        "   at Acme.Auth.TokenService.RefreshAsync(<>) in /src/TokenService.cs:line 58",
        "CancellationToken cancellationToken",
    ),
    text("go frame", "panic: nil map\n\t/go/pkg/mod/golang.org/x/<> +0x1d4", "oauth2@v0.21.0/token.go:163"),
    text("ruby frame", "/app/models/api_token.rb:<>:in `rotate_secret!'", "1042"),
    text("sql placeholder", "deadlock detected: UPDATE users SET password = <> WHERE id = :id", ":new_hash"),
    text("shell variable", "deploy.sh: line 14: docker login --password <>: command not found", "$REGISTRY_PASSWORD"),
    # Identifiers and addresses in text.
    text("commit in text", "fatal: reference is not a tree: <>", hexes(40)),
    text("image digest", "Failed to pull image registry.example.com/worker@sha256:<>: not found", hexes(64)),
    text("aws request id", "AmazonS3Exception: Slow Down (Status Code: 503; Request ID: <>)", chars(16, BASE32)),
    text("stripe request id", "CardError: Request <>: Your card has insufficient funds.", "req_" + chars(14)),
    text("twilio message sid", "TwilioRestException: message <> undelivered (30003)", "SM" + hexes(32)),
    text("pod name", "pod <> was OOMKilled", "token-service-" + hexes(10) + "-x7k2p"),
    text("host key fingerprint", "Host key verification failed, server sent SHA256:<>", b64(32).rstrip("=")),
    text("jwks key id", "SigningKeyNotFoundError: no signing key matches kid <>", urlsafe(27)),
    text("marketplace order", "Order <> cannot be refunded twice", "-".join([digits(3), digits(7), digits(7)])),
    text("http status code", "Token request failed, status code: <>", "503 Service Unavailable"),
    text("help url", "AADSTS7000222: client secret expired. See <>", "https://aka.ms/NewClientSecret"),
    text("url with an at sign", "npm ERR! 404 GET <>", "https://registry.example.com:4873/@acme/auth-client"),
    text("document url", "HttpError 404 when requesting https://docs.google.com/spreadsheets/d/<>/edit", urlsafe(44)),
    text("working directory", "sh: ./run.sh: not found (PWD=<>)", "/srv/app/releases/20250314"),
    text("cache key", "Redis::CommandError: WRONGTYPE for key=<>", "cart:88213:items"),
]
