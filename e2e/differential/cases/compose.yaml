x-idle: &idle
  image: busybox
  command: sleep 3000
  stop_signal: KILL
  volumes: ["$PROGRAMS:/lookup:ro"]
services:
  web:
    <<: *idle
    container_name: web
    hostname: webhost
    dns: $OTHER_DNS
    dns_search: other.test
    dns_opt: ["ndots:2"]
    extra_hosts: ["extra=192.0.2.9"]
    links: ["db:database"]
    ports: ["8080:80", {target: 80, published: "8081", host_ip: 127.0.0.1, protocol: udp}]
    networks:
      front:
        priority: 1
        ipv4_address: 10.81.0.77
        ipv6_address: fd00:81::77
        mac_address: 02:00:00:00:00:77
        driver_opts: {com.docker.network.endpoint.sysctls: net.ipv4.conf.IFNAME.log_martians=1}
      back: {aliases: [shop], interface_name: back0}
  db:
    <<: *idle
    scale: 2
    networks: [back]
  sidecar:
    <<: *idle
    profiles: [tools]
    network_mode: service:web
networks:
  front:
    driver: $DRIVER_A
    enable_ipv6: true
    driver_opts: {com.docker.network.driver.mtu: 1300}
    ipam:
      driver: $IPAM_A
      config: [{subnet: 10.81.0.0/24, gateway: 10.81.0.254}, {subnet: "fd00:81::/64"}]
  back:
    name: blue
    driver: $DRIVER_B
    internal: true
    ipam: {driver: $IPAM_B, config: [{subnet: 10.82.0.0/24, ip_range: 10.82.0.128/25}]}
