# Stores results in Kubo. Only the root can reach it, because its RPC API has no password.
# The node has no peers. close-kubo.sh keeps its results private even if it is started without --offline.
#
#   docker compose -f deploy/compose.yaml -f deploy/compose.kubo.yaml up
services:
  root:
    environment:
      SWARM_ROOT_IPFS: /dns4/kubo/tcp/5001
    networks: [default, kubo]
    depends_on: {kubo: {condition: service_healthy}}

  kubo:
    image: ipfs/kubo:v0.43.2
    command: [daemon, --migrate=true, --enable-gc, --offline]
    networks: [kubo]
    volumes: ["kubo:/data/ipfs", "./close-kubo.sh:/container-init.d/close-kubo.sh:ro"]
    healthcheck: {test: [CMD, ipfs, --api, /ip4/127.0.0.1/tcp/5001, id], interval: 5s}
    restart: unless-stopped

networks:
  kubo:

volumes:
  kubo:
