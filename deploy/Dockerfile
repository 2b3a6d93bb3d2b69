# The stand-alone product. Build it from the repository root: docker build -f deploy/Dockerfile -t deadletters .
FROM python:3.13-slim AS build
WORKDIR /src
COPY requirements-run.lock .
RUN python -m venv /opt/venv && /opt/venv/bin/pip install --no-cache-dir --require-hashes -r requirements-run.lock
COPY . .
RUN /opt/venv/bin/pip install --no-cache-dir --no-deps --no-build-isolation --no-index .

FROM python:3.13-slim
RUN useradd --uid 10001 --create-home --home-dir /var/lib/deadletters deadletters
COPY --from=build /opt/venv /opt/venv
ENV PATH=/opt/venv/bin:$PATH
ENV PYTHONUNBUFFERED=1
ENV MALLOC_ARENA_MAX=2
ENV DEADLETTERS_BIND=0.0.0.0
ENV DEADLETTERS_DATA_DIR=/var/lib/deadletters
ENV DEADLETTERS_JSON_LOGS=on
# Packages that are copied here can be listed in DEADLETTERS_APPS.
WORKDIR /app
USER 10001
EXPOSE 8300
ENTRYPOINT ["deadletters"]
CMD ["web"]
