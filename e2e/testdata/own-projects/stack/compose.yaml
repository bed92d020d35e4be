# A stack for Swarm.
name: stack

services:
  proxy:
    image: caddy:2.11
    ports: ["80:80"]
    configs: [{source: proxy, target: /etc/caddy/Caddyfile}]
    networks: [front]
    deploy:
      mode: global
      placement: {constraints: [node.platform.os == linux]}
  app:
    image: miniflux/miniflux:2.3
    environment:
      DATABASE_URL: postgres://postgres:secret@stack_db/postgres?sslmode=disable
      RUN_MIGRATIONS: 1
      CREATE_ADMIN: 1
      ADMIN_USERNAME: admin
      ADMIN_PASSWORD: test123
      BATCH_SIZE: 100
    healthcheck:
      test: [CMD, /usr/bin/miniflux, -healthcheck, auto]
      start_period: 30s
      start_interval: 1s
    networks: [front, back]
    deploy:
      replicas: 2
      labels: [team=feeds]
      update_config: {order: start-first}
      restart_policy: {condition: any}
  db:
    image: postgres:17-alpine
    environment: {POSTGRES_PASSWORD: secret}
    volumes:
      - data:/var/lib/postgresql/data
      - /backups
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U postgres
      start_period: 60s
      start_interval: 1s
    networks: [back]
    deploy:
      placement: {constraints: [node.hostname == n1]}

configs:
  proxy: {file: ./Caddyfile}
networks:
  front: {driver: overlay, attachable: true}
  back: {driver: overlay, internal: true, driver_opts: {encrypted: ""}}
volumes:
  data:
