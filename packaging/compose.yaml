# PostgreSQL, RabbitMQ and the relay, to develop against. The passwords are no secret, so the ports are on loopback only.
#
#   docker compose -f packaging/compose.yaml up --wait
#   amqp-declare-queue --url=amqp://app:secret@localhost -d -q order.created
#   docker compose -f packaging/compose.yaml exec outboxd outboxd enqueue order.created '{"order": 7}'
#
# The relay's status page is at http://localhost:9790. The broker's page is at http://localhost:15672, with the user
# app and the password secret.
#
# Compose has never started this file or the servers' images; `docker compose config` has validated the file. The
# relay's command, variables and health check were run in its image, and `make test` runs them outside a container.
# The servers' health checks were run against servers outside a container.
name: outboxd

services:
  # This service can be pasted into your own file. Change context, depends_on and the two URLs there.
  outboxd:
    build:
      # The folder or the Git URL of outboxd's repository.
      context: ..
      dockerfile: packaging/Dockerfile
    # Runs init before the command. Remove this line if the relay's role does not own the table.
    entrypoint: ["tini", "--", "sh", "-c", "outboxd init && exec outboxd \"$$@\"", "sh"]
    command: ["run"]
    environment:
      DATABASE_URL: postgres://app:secret@postgres/app
      AMQP_URL: amqp://app:secret@rabbitmq
      OUTBOXD_INTERVAL: 1s
      OUTBOXD_MIN_AGE: 0s
      # This address serves IPv4 and IPv6, and also works on a host without IPv6.
      OUTBOXD_METRICS_ADDR: "[::]:9790"
    # Routes need a file, which the user 10001 must be able to read.
    #  OUTBOXD_CONFIG: /etc/outboxd/outboxd.toml
    #volumes: ["./outboxd.toml:/etc/outboxd/outboxd.toml:ro"]
    depends_on:
      postgres: { condition: service_healthy }
      rabbitmq: { condition: service_healthy }
    # The status page and the metrics have no password.
    ports: ["127.0.0.1:9790:9790"]
    healthcheck:
      # The image has no curl, so bash asks whether the relay can publish.
      test: ["CMD", "bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/9790 && printf 'GET /readyz HTTP/1.0\\r\\n\\r\\n' >&3 && grep '^HTTP/1.1 200' <&3"]
      interval: 10s
      timeout: 5s
    restart: unless-stopped
    # This must be more than the setting grace, 10 s by default.
    stop_grace_period: 30s
    mem_limit: 256m
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

  postgres:
    image: postgres:18
    environment:
      POSTGRES_USER: app
      POSTGRES_PASSWORD: secret
      POSTGRES_DB: app
    ports: ["127.0.0.1:5432:5432"]
    volumes: ["postgres:/var/lib/postgresql"]
    healthcheck:
      # The check uses TCP, because the temporary server of the first start already answers on the unix socket.
      test: ["CMD", "pg_isready", "--host=127.0.0.1", "--username=app"]
      interval: 2s
      start_period: 2m
    restart: unless-stopped

  rabbitmq:
    image: rabbitmq:4-management
    # The broker keeps its data under its host's name, which would otherwise change with the container.
    hostname: rabbitmq
    environment:
      RABBITMQ_DEFAULT_USER: app
      RABBITMQ_DEFAULT_PASS: secret
    ports: ["127.0.0.1:5672:5672", "127.0.0.1:15672:15672"]
    volumes: ["rabbitmq:/var/lib/rabbitmq"]
    healthcheck:
      # rabbitmq-diagnostics would run as root, and could create an Erlang cookie that the starting broker cannot read.
      test: ["CMD", "bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/5672"]
      interval: 2s
      start_period: 2m
    restart: unless-stopped

volumes:
  postgres:
  rabbitmq:
