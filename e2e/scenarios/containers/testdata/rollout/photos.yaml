# Fixed names, a host port, and bind mounts from variables.
x-check: &check {test: works, start_period: 1m, start_interval: 200ms}
services:
  server: {image: "app:${V}", container_name: photos, restart: always, ports: ["2283:80"], env_file: app.env, volumes: ["${UPLOADS:-./uploads}:/data"], depends_on: [db], healthcheck: *check}
  learner: {image: "other:${V}", container_name: learner, restart: always, volumes: ["data:/cache"], healthcheck: *check}
  db: {image: "app:1", restart: always, volumes: ["./db:/var/lib/db"], healthcheck: *check, container_name: photos-db, shm_size: 8m}
volumes: {data: }
