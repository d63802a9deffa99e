# Stores the ledger in PostgreSQL.
#
#   export POSTGRES_PASSWORD=…
#   docker compose -f deploy/compose.yaml -f deploy/compose.postgres.yaml up
services:
  root:
    environment:
      SWARM_ROOT_LEDGER: postgresql://swarm@postgres/swarm
      PGPASSWORD: ${POSTGRES_PASSWORD:?set it}
    depends_on: {postgres: {condition: service_healthy}}

  postgres:
    image: postgres:17   # must match the version of pg_dump in the root's image
    environment:
      POSTGRES_USER: swarm
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set it}
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck: {test: [CMD, pg_isready, --username, swarm], interval: 5s}
    restart: unless-stopped

volumes:
  postgres:
