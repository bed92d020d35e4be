set -e
old=$(docker compose ps -q web)
docker compose --progress quiet up -d --no-deps --no-recreate --wait --scale web=$((2 * $(echo "$old" | wc -l))) web
docker stop $old >/dev/null
docker rm $old >/dev/null
