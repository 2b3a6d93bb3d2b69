# The stand-alone product. Build it from the repository root: docker build -f deploy/Dockerfile -t deadletters .
FROM python:3.15-slim AS build
WORKDIR /src
COPY requirements-run.lock .
RUN python -m venv /opt/venv && /opt/venv/bin/pip install --no-cache-dir --no-deps --require-hashes -r requirements-run.lock
# Further packages, such as the clients of Kafka and SQS: --build-arg EXTRA_PACKAGES="confluent-kafka boto3"
ARG EXTRA_PACKAGES=""
RUN if [ -n "$EXTRA_PACKAGES" ]; then /opt/venv/bin/pip install --no-cache-dir $EXTRA_PACKAGES; fi
COPY . .
RUN /opt/venv/bin/pip install --no-cache-dir --no-deps --no-build-isolation --no-index .

FROM python:3.15-slim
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
