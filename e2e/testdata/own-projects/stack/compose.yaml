# A stack for Swarm.
name: stack
x-container: &container
  cap_drop: [ALL] # some test hosts lack CAP_MKNOD
  stop_signal: SIGKILL

services:
  proxy:
    <<: *container
    image: traefik:v3.7
    command: [traefik, --providers.swarm.exposedbydefault=false, "--entrypoints.web.address=:${PORT:-80}"]
    ports: [{target: 80, published: 8002, mode: host}]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    networks: [front]
    deploy:
      mode: global
      placement: {constraints: [node.platform.os == linux]}
      update_config: {monitor: 0s}
  app:
    <<: *container
    image: busybox
    command: nc -ll -p 80 -e sh -c 'while read -r line && test $${#line} -gt 1; do :; done; printf "HTTP/1.0 200 OK\n\n"; wget -qO- http://stack_db/row'
    networks: [front, back]
    deploy:
      replicas: ${REPLICAS:-2}
      labels:
        - traefik.enable=true
        - traefik.swarm.network=stack_front
        - traefik.http.routers.${ROUTER:-app}.rule=PathRegexp(`^/$$`)
        - traefik.http.services.app.loadbalancer.server.port=80
      update_config: {parallelism: 1, delay: 10s, monitor: 0s}
      restart_policy: {condition: any, max_attempts: 3}
  db:
    <<: *container
    image: busybox
    command: sh -c 'cd /data; test -e row || echo "data of $$(hostname)" >row; exec httpd -f'
    volumes: ["data:/data"]
    networks: [back]
    deploy:
      placement: {constraints: [node.hostname == n2]}
      update_config: {monitor: 0s}
  job:
    <<: *container
    image: busybox
    command: sleep 1000
    networks: [back]
    deploy:
      replicas: 1
      placement: {constraints: [node.role == manager]}
      update_config: {monitor: 0s}

networks:
  front: {driver: overlay, attachable: true}
  back: {driver: overlay, internal: true, driver_opts: {encrypted: ""}}
volumes:
  data:
