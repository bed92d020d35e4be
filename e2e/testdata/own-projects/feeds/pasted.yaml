
---
services:
  app:
    networks: {default: {}, default-cluster: {}}
    restart: unless-stopped
  db:
    x-heddle: {hosts: [n1]}
    networks: {default: {}, default-cluster: {}}
    deploy: {update_config: {order: stop-first}}
  proxy:
    configs: [{source: Caddyfile, target: /etc/caddy/Caddyfile}]
    volumes: !override ['certificates:/data']
    x-heddle: {hosts: [n1]}
    networks: {default: {}, default-cluster: {}}
    deploy: {update_config: {order: stop-first}}
configs:
  Caddyfile:
    file: ./Caddyfile
networks:
  default-cluster:
    driver: heddle
    driver_opts: {encrypted: "true"}
    internal: true
    ipam: {driver: heddle}
