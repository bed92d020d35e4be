# Fills a node's own data for an archive. It runs on the worker n4, after manager.sh.

heddle network create own --driver bridge --subnet 172.31.0.0/24 --label tier=local
heddle attach tool --network own --publish 8090:80

heddle attach db --network front --ip 10.20.0.201 --mac 02:00:00:00:20:01 --service store --label role=primary \
	--alias "$(seq -s . 30).example" --publish 5432:5432 --allow-address 10.20.0.150 --allow-source 192.168.50.0/24 \
	--tag db --rate-in 50mbit
heddle endpoint update db --rate-out 100mbit
heddle attach cache --network back --ifname cache0 --gw-priority 5 --health tcp --health-port 6379 --health-interval 1m
heddle attach audit --network sealed
heddle attach sensor --network lan
heddle attach host --host --network back
heddle attach vm --network sealed --tap vm0
heddle device add laptop --network sealed --expires 720h --tag staff
heddle attach spare --network back --alias '*.spare.example'
heddle endpoint drain spare
heddle attach gone --network back
heddle detach gone
