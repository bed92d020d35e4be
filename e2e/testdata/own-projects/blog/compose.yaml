# A project for one host.
name: blog
x-container: &container
  cap_drop: [ALL] # some test hosts lack CAP_MKNOD
  cap_add: [CHOWN, SETGID, SETUID]
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 0s}}

services:
  proxy:
    <<: *container
    image: nginx:alpine
    ports: ["8001:80"]
    volumes: ["./site.conf:/etc/nginx/conf.d/default.conf"]
    depends_on: [app]
  app:
    <<: *container
    image: busybox
    command: nc -ll -p 80 -e sh -c 'while read -r line && test $${#line} -gt 1; do :; done; printf "HTTP/1.0 200 OK\n\n"; wget -qO- http://database/row'
    links: ["db:database"]
  db:
    <<: *container
    image: busybox
    command: sh -c 'cd /data; test -e row || echo "data of $$(hostname)" >row; exec httpd -f'
    volumes: ["data:/data"]

volumes:
  data:
