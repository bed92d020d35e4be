# A project from before heddle. app serves what it read from `db` when it started, and Traefik finds
# its port through Docker's API.
x-busybox: &busybox
  image: busybox
  stop_signal: SIGKILL

services:
  db:
    <<: *busybox
    command: sh -c "echo data of ${COMPOSE_PROJECT_NAME} > /index.html && exec httpd -f -p 5432"
    healthcheck: {test: "wget -qO- 127.0.0.1:5432", interval: 1m, start_period: 1m, start_interval: 200ms}
  app:
    <<: *busybox
    command: sh -c "wget -qO /index.html db:5432 && exec httpd -f -p 3000"
    depends_on: {db: {condition: service_healthy}}
    ports: ["${PORT}:3000"]
    networks: [default, proxy]
    labels:
      - traefik.enable=true
      - traefik.http.routers.${COMPOSE_PROJECT_NAME}.rule=Host(`${COMPOSE_PROJECT_NAME}.example.com`)
  worker:
    <<: *busybox
    command: sleep 100000

networks:
  proxy: {external: true}
