//go:build linux

package harness

import (
	"context"
	"fmt"
	"os"
	"regexp"

	"github.com/heddle-net/heddle/e2e/lab"
)

// DeviceEnv is a cluster and a home router. The devices are namespaces behind the router's
// symmetric NAT, and run the stock wg-quick.
type DeviceEnv struct {
	Env
	Router *lab.Host
}

// PlugIn creates the namespace of a device in its own subnet behind the router.
func (env DeviceEnv) PlugIn(name string, subnet int) {
	env.T.Helper()
	env.Sh(env.Router, fmt.Sprintf(`ip netns add %[1]s
		ip link add to-%[1]s up type veth peer wlan0 netns %[1]s
		ip addr add 172.30.%[2]d.1/24 dev to-%[1]s
		ip -n %[1]s addr add 172.30.%[2]d.2/24 dev wlan0
		ip -n %[1]s link set wlan0 up
		ip -n %[1]s link set lo up
		ip -n %[1]s route add default via 172.30.%[2]d.1`, name, subnet))
}

// Connect brings up a device's tunnel, replacing any earlier one. It omits the DNS line, for which
// wg-quick needs resolvconf.
func (env DeviceEnv) Connect(name, config string) {
	env.T.Helper()
	file := "/run/" + name + ".conf"
	if _, err := os.Stat(env.Router.Path(file)); err == nil {
		env.Sh(env.Router, "ip netns exec "+name+" wg-quick down "+file)
		env.WaitFor(SlowTimeout, "wireguard-go has exited", func(ctx context.Context) error {
			return env.Router.Run(ctx, "test", "!", "-e", "/run/wireguard/"+name+".sock")
		})
	}
	config = regexp.MustCompile(`(?m)^DNS.*$`).ReplaceAllString(config, "")
	env.Must(os.WriteFile(env.Router.Path(file), []byte(config+"\n"), 0o600))
	env.Sh(env.Router, "ip netns exec "+name+" wg-quick up "+file)
}
