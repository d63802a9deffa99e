# Stores results in Kubo. Its gateway serves them at http://127.0.0.1:8080/ipfs/CID.
# The node has no peers. close-kubo.sh keeps its results private even if it is started without --offline.
#
#   docker compose -f deploy/compose.yaml -f deploy/compose.kubo.yaml up
services:
  root:
    environment:
      SWARM_ROOT_IPFS: /dns4/kubo/tcp/5001
    depends_on: {kubo: {condition: service_healthy}}

  kubo:
    image: ipfs/kubo:v0.40.1
    command: [daemon, --migrate=true, --enable-gc, --offline]
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["kubo:/data/ipfs", "./close-kubo.sh:/container-init.d/close-kubo.sh:ro"]
    healthcheck: {test: [CMD, ipfs, --api, /ip4/127.0.0.1/tcp/5001, id], interval: 5s}
    restart: unless-stopped

volumes:
  kubo:
