# Many roles on one volume, without health checks.
services:
  web: &role {image: "app:${V}", restart: always, volumes: ["data:/data"], links: [db]}
  scheduler: {<<: *role, depends_on: [web]}
  backup: {<<: *role, depends_on: [web], volumes: ["data:/data", "backup:/backup"]}
  proxy: {<<: *role, links: [web], ports: ["8081:80"]}
  db: {image: "app:1", restart: always, volumes: [/var/lib/db]}
volumes: {data: , backup: }
