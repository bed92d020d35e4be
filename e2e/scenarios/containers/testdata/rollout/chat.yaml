# A template that is itself a service, and exits at once.
services:
  base: &base {image: "app:${V}", env_file: app.env, volumes: ["data:/storage"], command: "true"}
  web: {<<: *base, command: serve, restart: always, ports: ["127.0.0.1:3000:80"], depends_on: [db]}
  queue: {<<: *base, command: serve, restart: always, depends_on: [db]}
  db: {image: "app:1", restart: always, ports: ["127.0.0.1:5432:5432"], volumes: ["db:/var/lib/db"]}
volumes: {data: , db: }
