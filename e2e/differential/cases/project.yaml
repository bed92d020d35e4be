services:
  db: &idle
    image: busybox
    command: sleep 3000
    stop_signal: KILL
    volumes: ["$PROGRAMS:/lookup:ro"]
  app:
    <<: *idle
    ports: ["8080:80"]
    networks: [default, blue]
networks:
  default:
    driver: $DRIVER_A
    ipam: {driver: $IPAM_A, config: [{subnet: 10.81.0.0/24}]}
  blue: {external: true}
