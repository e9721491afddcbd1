# Three nodes, in which the agent is PID 1. It launches your server on the writer, and every node's proxy leads there.
# The server must listen on port 8080, and keep its data only in the database file and the directory below.
#   export APP_IMAGE=my-server APP_COMMAND=/app/server CLUSTER_SECRET=$(openssl rand -hex 32)
#   docker compose -f scripts/deploy/compose.yaml up --build
name: basic-agent

x-node: &node
  build:
    context: ../..
    dockerfile: scripts/deploy/Containerfile
    args:
      BASE: ${APP_IMAGE:?the image of your server}
  command: run -- ${APP_COMMAND:?the command that starts your server}
  restart: unless-stopped
  stop_grace_period: 2m
  healthcheck:
    test: [CMD-SHELL, 'basic-agent members "$$BASIC_AGENT_NODE_ID" | grep -qw active']
    interval: 5s
    start_period: 1m

x-settings: &settings
  BASIC_AGENT_PEER_SECRET: ${CLUSTER_SECRET:?at least 32 random characters}
  BASIC_AGENT_PEER_SEEDS: 172.28.94.11:9400,172.28.94.12:9400,172.28.94.13:9400
  BASIC_AGENT_PROXY_LISTEN: 0.0.0.0:9402
  BASIC_AGENT_APP_HEALTH: ${APP_HEALTH:-/health}
  BASIC_AGENT_API_AUTH: accounts
  # Point your server at the same file and directory.
  BASIC_AGENT_DATABASE_URL: sqlite:/var/lib/basic-agent/app.db
  BASIC_AGENT_APP_DIRECTORIES: /var/lib/basic-agent/uploads
  # A majority elects the writer, and a write is acknowledged once a standby has it.
  BASIC_AGENT_DATABASE_TOPOLOGY: primary
  BASIC_AGENT_APP_RUN_ON: writer

# No node may depend on another: after an outage, each may need the others to become healthy.
services:
  n1:
    <<: *node
    environment:
      <<: *settings
      BASIC_AGENT_NODE_ID: n1
      BASIC_AGENT_PEER_LISTEN: 172.28.94.11:9400
    networks: { default: { ipv4_address: 172.28.94.11 } }
    ports: ["127.0.0.1:9402:9402"]
    volumes: ["n1:/var/lib/basic-agent"]
  n2:
    <<: *node
    environment:
      <<: *settings
      BASIC_AGENT_NODE_ID: n2
      BASIC_AGENT_PEER_LISTEN: 172.28.94.12:9400
    networks: { default: { ipv4_address: 172.28.94.12 } }
    ports: ["127.0.0.1:9412:9402"]
    volumes: ["n2:/var/lib/basic-agent"]
  n3:
    <<: *node
    environment:
      <<: *settings
      BASIC_AGENT_NODE_ID: n3
      BASIC_AGENT_PEER_LISTEN: 172.28.94.13:9400
    networks: { default: { ipv4_address: 172.28.94.13 } }
    ports: ["127.0.0.1:9422:9402"]
    volumes: ["n3:/var/lib/basic-agent"]

networks:
  default:
    ipam:
      config: [{ subnet: 172.28.94.0/24 }]

volumes: { n1: {}, n2: {}, n3: {} }
