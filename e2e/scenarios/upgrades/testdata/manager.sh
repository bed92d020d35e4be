# Fills the cluster state for an archive. It runs on the manager n1.

heddle update --default-addr-pool 172.28.0.0/16 --publishable-ports 80,1024-20000 --rotate-keys 720h --rotate-ca 8760h
heddle update --transit-subnet 247.105.0.0/16
heddle update --election-timeout 1s
heddle node update n4 --label-add zone=eu
heddle ca rotate
heddle key rotate
heddle token create worker --uses 3 --ttl 48h
heddle token create worker --label pool=batch --ephemeral 1h

heddle network create front --ipv6 --subnet 10.20.0.0/24 --subnet fd00:20::/64 --gateway 10.20.0.254 \
	--ip-range 10.20.0.0/25 --aux-address router=10.20.0.9 --opt com.docker.network.driver.mtu=1400 \
	--allow-address 10.20.0.150 --allow-source 192.168.50.0/24 --label tier=front
heddle network update front --multicast --multicast-rate 50
heddle network create draft --encrypted
heddle network update draft --name sealed --label tier=data
heddle network update sealed --label heddle.close-after=2m
heddle network create lan --driver macvlan --scope cluster --parent eth0 --subnet 192.168.1.0/24
heddle network update back --label heddle.wildcard-domains=spare.example
heddle network create gone
heddle network rm gone

heddle service create shop --network front --vip 10.20.0.200 --port http:80:8080 --port 53/udp --port 81 --port 82 --port 90/sctp \
	--publish 8080:80 --publish 8081-8082:81-82 --publish 9000:90/sctp --selector app=shop --label traefik.enable=true
heddle service update shop --allow-from 198.51.100.0/24 --prefer zone --weight web=2.5 --slow-start 30s
heddle service update shop --alias-add www --alias-add '*.example.com' --close-after 45s
heddle service update shop --label "traefik.http.routers.shop.rule=Host(\`$(seq -s . 200).example\`)"
heddle service update shop --ingress-node n1 --ingress-node n4
heddle service create api --network sealed --port 443 --publish 8443:443 \
	--health http:/ready --health-port 8081 --health-interval 1m --health-timeout 2s --health-rise 2 --health-fall 3
heddle service update api --affinity client --hide-client --proxy-protocol
heddle service update api --network-add back
heddle service create store --network front --endpoint-mode dnsrr
heddle service create ledger --network front --external 198.51.100.10 --external 2001:db8::10

heddle address create 192.168.77.240 --interface eth0 --node-label zone=eu
heddle egress create partner --network front --address 192.168.77.241 --tag web --to 203.0.113.0/24

cat >/run/policy.toml <<EOF
[tags]
db = "zone=eu"

[[allow]]
from = ["tag:db"]
to = ["tag:web", "dns:example.test"]

[[allow]]
from = ["tag:web"]
to = ["tag:db"]
ports = ["5432/tcp"]

[[allow]]
from = ["tag:web,!tag:db"]
to = ["203.0.113.0/24"]
EOF
heddle policy apply front /run/policy.toml

cat >/run/team.toml <<EOF
owner = "team"

[[network]]
name = "team"

[[service]]
name = "wiki"
network = "team"

[[policy]]
network = "team"
allow = [{ from = ["tag:web"], to = ["tag:db"] }]
EOF
heddle apply /run/team.toml

heddle attach web --network front --alias home --label app=shop --tag web
heddle attach vault --network sealed
heddle node update n3 --availability drain
