//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/internal/testenv"
)

// dnsAndWebProject runs the host's dnsmasq binary and a web server.
const dnsAndWebProject = `
x-busybox: &busybox {image: busybox, pull_policy: never, stop_signal: SIGKILL}
services:
  dns:
    <<: *busybox
    command: /usr/sbin/dnsmasq --no-daemon --bind-interfaces --interface=eth0 --host-record=printer.home.test,192.0.2.7
    volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro", "/etc/passwd:/etc/passwd:ro"]
    ports: ["53:53/udp", "53:53/tcp"]
  web:
    <<: *busybox
    command: /bin/httpd -f -h /etc
    ports: ["8080:80"]
networks:
  default:
    driver: heddle
`

// A Compose project with a DNS server and a published web service runs across two Docker hosts
// that have ufw enabled and allow only heddle's profile.
func TestComposeBehindUFW(t *testing.T) {
	t.Parallel()
	testenv.NeedTools(t, "ufw", "dnsmasq")
	env := startDockerCluster(t)
	client, a, b := env.Host(1), env.Host(2), env.Host(3)
	const compose = "docker compose -p home -f /run/home.yml "
	env.serve(client)
	for _, h := range env.Workers() {
		env.enableUFW(h)
		env.sh(h, fmt.Sprintf("ufw allow from %s to any app heddle", netip.PrefixFrom(h.Addr(), 24).Masked()))
		env.writeFile(h, "/run/home.yml", dnsAndWebProject)
	}
	env.sh(a, compose+"up -d dns")
	env.awaitDockerNetworks(b, "home_default")
	env.sh(b, compose+"up -d web")

	env.sh(a, "docker logs home-dns-1; docker top home-dns-1") // fails with the log if dnsmasq has exited
	const inWeb = "docker exec home-web-1 "
	env.awaitShell(b, inWeb+"nslookup -type=a printer.home.test dns | grep -F 192.0.2.7")
	env.awaitShell(b, inWeb+"nslookup -type=a web. dns | grep -F "+env.containerAddr(b, "home-web-1", "home_default").String())
	env.awaitShell(b, inWeb+"timeout 5 wget -qO- http://"+client.Addr().String())
	env.awaitShell(a, "docker exec home-dns-1 /bin/timeout 5 /bin/wget -qO- http://web/hostname")
	env.awaitShell(client, "busybox nslookup -type=a printer.home.test "+a.Addr().String()+" | grep -F 192.0.2.7")
	fetch := "busybox timeout 5 busybox wget -qO- http://" + b.Addr().String() + ":8080/hostname"
	env.awaitShell(client, fetch)
	env.sh(b, "ufw reload")
	env.awaitShell(client, fetch)

	env.sh(b, "iptables -I DOCKER-USER -i eth0 ! -s "+a.Addr().String()+" -j REJECT")
	env.awaitShell(a, fetch)
	env.sh(client, "! "+fetch)

	env.sh(b, compose+"down")
	env.sh(a, compose+"down")
	for _, h := range env.Workers() {
		env.sh(h, "ufw disable")
	}
}
