# A root and any number of workers. See "Docker" in docs/operator.md.
#
#   docker compose -f deploy/compose.yaml up --build --scale worker=3
#
# Put settings (docs/reference/settings.md) in deploy/root.env and deploy/worker.env, for example:
# SWARM_ROOT_CONTACT=https://example.com/about-our-crawler
name: task-swarm

services:
  root:
    build: ..
    image: task-swarm
    command: [swarm-root, run]
    environment:
      SWARM_ROOT_BIND: 0.0.0.0:8765
      SWARM_ROOT_PUBLIC_URL: ${PUBLIC_URL:-http://root:8765}   # must be reachable by all workers
      SWARM_ROOT_READY_FILE: /link/ready.json
      SWARM_PLAIN_HTTP: ${PLAIN_HTTP:-on}   # traffic stays on this machine; set it to off if you change the ports
    env_file: [{path: root.env, required: false}]
    ports: ["127.0.0.1:8765:8765"]
    volumes: ["root:/data", "link:/link"]
    healthcheck:
      test:
        - CMD
        - python
        - -c
        - |
          import httpx
          httpx.get("http://127.0.0.1:8765/readyz", trust_env=False).raise_for_status()
      interval: 10s
      start_period: 10m   # allows time for ledger migrations
      start_interval: 1s
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

  worker:
    image: task-swarm
    # The join link is valid for a day after the root starts. Each worker stores its data in an anonymous volume.
    command:
      - sh
      - -c
      - exec swarm-worker "$$(python -c 'import json; print(json.load(open("/link/ready.json"))["join_link"])')"
    environment:
      SWARM_PLAIN_HTTP: ${PLAIN_HTTP:-on}
    env_file: [{path: worker.env, required: false}]
    volumes: ["link:/link:ro"]
    depends_on: {root: {condition: service_healthy}}
    stop_grace_period: 30s
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

volumes:
  root:
  link:
