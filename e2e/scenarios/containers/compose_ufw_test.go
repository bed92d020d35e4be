//go:build linux

package containers

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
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
	harness.Parallel(t)
	testenv.NeedTools(t, "ufw", "dnsmasq")
	env := startDockerCluster(t)
	client, a, b := env.Host(1), env.Host(2), env.Host(3)
	const compose = "docker compose -p home -f /run/home.yml "
	env.Serve(client)
	for _, h := range env.Workers() {
		env.EnableUFW(h)
		env.Sh(h, fmt.Sprintf("ufw allow from %s to any app heddle", netip.PrefixFrom(h.Addr(), 24).Masked()))
		env.WriteFile(h, "/run/home.yml", dnsAndWebProject)
	}
	env.Sh(a, compose+"up -d dns")
	env.AwaitDockerNetworks(b, "home_default")
	env.Sh(b, compose+"up -d web")

	env.Sh(a, "docker logs home-dns-1; docker top home-dns-1") // fails with the log if dnsmasq has exited
	const inWeb = "docker exec home-web-1 "
	env.AwaitShell(b, inWeb+"nslookup -type=a printer.home.test dns | grep -F 192.0.2.7")
	env.AwaitShell(b, inWeb+"nslookup -type=a web. dns | grep -F "+env.ContainerAddr(b, "home-web-1", "home_default").String())
	env.AwaitShell(b, inWeb+"timeout 5 wget -qO- http://"+client.Addr().String())
	env.AwaitShell(a, "docker exec home-dns-1 /bin/timeout 5 /bin/wget -qO- http://web/hostname")
	env.AwaitShell(client, "busybox nslookup -type=a printer.home.test "+a.Addr().String()+" | grep -F 192.0.2.7")
	fetch := "busybox timeout 5 busybox wget -qO- http://" + b.Addr().String() + ":8080/hostname"
	env.AwaitShell(client, fetch)
	env.Sh(b, "ufw reload")
	env.AwaitShell(client, fetch)

	checkUFWDocker(env, client, b)

	env.Sh(b, "iptables -I DOCKER-USER -i eth0 ! -s "+a.Addr().String()+" -j REJECT")
	env.AwaitShell(a, fetch)
	env.Sh(client, "! "+fetch)

	env.Sh(b, compose+"down")
	env.Sh(a, compose+"down")
	for _, h := range env.Workers() {
		env.Sh(h, "ufw disable")
	}
}
