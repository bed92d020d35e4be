# A project for one host.
name: feeds

services:
  proxy:
    image: caddy:2.11
    restart: unless-stopped
    depends_on: [app]
    ports: ["80:80"]
    volumes:
      - ./Caddyfile:/etc/caddy/Caddyfile:ro
      - certificates:/data
  app:
    image: miniflux/miniflux:2.3
    depends_on:
      db: {condition: service_healthy}
    environment:
      DATABASE_URL: postgres://postgres:secret@db/postgres?sslmode=disable
      RUN_MIGRATIONS: 1
      CREATE_ADMIN: 1
      ADMIN_USERNAME: admin
      ADMIN_PASSWORD: test123
      BATCH_SIZE: 100
    healthcheck:
      test: [CMD, /usr/bin/miniflux, -healthcheck, auto]
      start_period: 30s
      start_interval: 1s
  db:
    image: postgres:17-alpine
    restart: always
    environment: {POSTGRES_PASSWORD: secret}
    volumes:
      - data:/var/lib/postgresql/data
      - /backups
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U postgres
      start_period: 60s
      start_interval: 1s

volumes:
  certificates:
  data:
