# Deadletters with PostgreSQL and Valkey on one machine. See docs/how-to/deploy.md.
name: deadletters

x-deadletters: &deadletters
  build:
    context: ..
    dockerfile: deploy/Dockerfile
    args:
      EXTRA_PACKAGES: ${EXTRA_PACKAGES:-}
  init: true
  restart: unless-stopped
  env_file: .env
  environment:
    DATABASE_URL: postgresql://deadletters:${POSTGRES_PASSWORD:?set it in deploy/.env}@postgres/deadletters
    CELERY_BROKER_URL: redis://valkey
    DEADLETTERS_SECRET_KEY: ${DEADLETTERS_SECRET_KEY:?set it in deploy/.env}
    # Other containers reach the dashboard at http://web:8300.
    DEADLETTERS_ALLOWED_HOSTS: "${DEADLETTERS_ALLOWED_HOSTS:-127.0.0.1,localhost,[::1]},web"
  depends_on:
    migrate: {condition: service_completed_successfully}
    valkey: {condition: service_healthy}

services:
  migrate:
    <<: *deadletters
    command: [migrate]
    restart: "no"
    depends_on:
      postgres: {condition: service_healthy}

  web:
    <<: *deadletters
    command: [web]
    ports: ["127.0.0.1:8300:8300"]
    healthcheck:
      test: [CMD, python, -c, "from urllib.request import urlopen; urlopen('http://127.0.0.1:8300/readyz', timeout=5)"]
      interval: 15s
      start_period: 60s

  worker:
    <<: *deadletters
    command: [worker, --concurrency, "2"]
    stop_grace_period: 330s  # Running handlers have a time limit of 300 seconds by default.
    volumes: ["worker:/var/lib/deadletters"]  # Keeps the crash journal when the container is replaced.

  beat:
    <<: *deadletters
    command: [beat]

  postgres:
    image: postgres:18
    restart: unless-stopped
    command: [postgres, -c, max_connections=200]  # Leaves room for a second web server and a second worker.
    environment:
      POSTGRES_USER: deadletters
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set it in deploy/.env}
    volumes: ["postgres:/var/lib/postgresql"]
    shm_size: 256m
    healthcheck:
      test: [CMD, pg_isready, --host, 127.0.0.1, --username, deadletters]
      interval: 5s
      start_period: 60s

  valkey:
    image: valkey/valkey:9
    restart: unless-stopped
    command: [valkey-server, --appendonly, "yes", --maxmemory-policy, noeviction]
    volumes: ["valkey:/data"]
    healthcheck:
      test: [CMD, valkey-cli, ping]
      interval: 5s

volumes:
  postgres:
  valkey:
  worker:
