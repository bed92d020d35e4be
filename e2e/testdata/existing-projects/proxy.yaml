# Traefik with its Docker provider. The test mounts the machine's program, which saves importing it.
services:
  traefik:
    image: nginx:alpine
    entrypoint: /traefik
    command:
      - --api.insecure
      - --entrypoints.web.address=:80
      - --providers.docker.exposedbydefault=false
      - --providers.docker.network=proxy
      - --providers.providersthrottleduration=100ms
      - --global.checknewversion=false
    ports: ["80:80", "8080:8080"]
    volumes: ["${TRAEFIK}:/traefik:ro", /run/docker.sock:/var/run/docker.sock]
networks:
  default: {name: proxy}
