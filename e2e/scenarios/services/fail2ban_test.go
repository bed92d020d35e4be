//go:build linux

package services

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

const (
	fail2banLog = "/run/fail2ban.log"
	shopLog     = "/run/shop.log"

	savedBans = `python3 -c "import sqlite3; print(*sqlite3.connect('/var/lib/fail2ban/fail2ban.sqlite3').execute('select ip from bips where jail = ?', ['shop']))"`

	// failedLogin is what nginx logs.
	failedLogin = `echo "$(date '+%%Y/%%m/%%d %%T') [error] 1#0: *1 user \"a\": password mismatch, client: %s, server: shop, request: \"GET / HTTP/1.1\", host: \"shop\"" >>` + shopLog
)

// banEnv has a backend and fail2ban on one node. The banned client enters through that node and through another.
type banEnv struct {
	harness.IngressEnv
	backend, other *lab.Host
	banned         []harness.ConnSpec
	spared         []harness.ConnSpec
}

// The manual's jail and its rules for TFTP, which both act in a network's namespace.
func TestRulesInNetworkNamespace(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "fail2ban-server", "conntrack", "tftp", "dnsmasq")
	ingress := harness.StartIngressCluster(t, "")
	env := banEnv{IngressEnv: ingress, backend: ingress.Host(2), other: ingress.Host(1)}
	env.banned = env.ClientConns(8080, env.backend, env.other)
	for _, c := range env.banned {
		c.NS = harness.NetnsPath(env.Host(3), "")
		env.spared = append(env.spared, c)
	}
	env.MarkModified(env.backend)
	env.StartResolvers(env.backend)
	env.createShop()
	env.AwaitSourceIP(true, env.banned...)
	env.checkTFTP()
	env.checkHostBanFails()

	env.configureFail2ban()
	fail2ban := env.startFail2ban()
	checkSpared := env.Establish(env.spared...)
	var downloads []*download
	for _, c := range env.ClientConns(8081, env.backend, env.other) {
		if c.Proto == "tcp" {
			downloads = append(downloads, env.startDownload(c))
		}
	}
	for _, addr := range []string{"247.104.0.1", "169.254.128.1", env.Client.Addr().String(), env.Client.Addr6().String()} {
		env.Sh(env.backend, fmt.Sprintf(failedLogin, addr))
	}
	env.awaitBan("after failed logins")
	for _, d := range downloads {
		d.awaitEnd(env.Env)
	}
	checkSpared("after the ban")
	env.CheckOutput(env.backend, "fail2ban-client status shop", "Total banned:\t2")

	// Neither text nor an overlapping subnet may disturb the other bans.
	env.Sh(env.backend, `fail2ban-client set shop banip '1.2.3.4 }; flush ruleset; $(cd run; touch expanded)' 198.51.100.7 198.51.100.0/24`)
	env.AwaitPrints(env.backend, inShopNamespace+"nft list table inet f2b-shop", "198.51.100.0/24")
	env.Sh(env.backend, "fail2ban-client reload")
	env.RestartDaemon(env.backend)
	env.AwaitHealthy(env.backend, "with bans")
	env.awaitBan("after a reload and a restart of the daemon")
	env.Sh(env.backend, "test ! -e /run/expanded")

	// fail2ban saves its bans in the background. The empty log leaves only those to restore.
	env.AwaitPrints(env.backend, savedBans, "'"+env.Client.Addr().String()+"'", "'"+env.Client.Addr6().String()+"'")
	env.Must(errors.Join(fail2ban.Kill(), env.backend.KillDaemon()))
	env.SimulateReboot(env.backend)
	env.Sh(env.backend, ": >"+shopLog)
	fail2ban = env.startFail2ban()
	env.AwaitPrints(env.backend, "cat "+fail2banLog, "Restore Ban "+env.Client.Addr().String(), "Restore Ban "+env.Client.Addr6().String(), "Bans do not apply")
	env.StartDaemons(env.backend)
	env.startBackend()
	env.awaitBan("after a reboot")

	env.Sh(env.backend, "heddle detach web")
	env.Sh(env.other, "heddle service rm shop && heddle network rm shop_edge")
	env.createShop()
	env.awaitBan("in a new network of the same name")

	env.StopDaemons(env.backend)
	env.Sh(env.backend, "fail2ban-client set shop unbanip "+env.Client.Addr6().String())
	env.AwaitSourceIP(true, env.ClientConn("tcp", env.backend.Addr6(), 8080))
	env.StartDaemons(env.backend)
	env.banned = []harness.ConnSpec{env.ClientConn("tcp", env.other.Addr(), 8080)}
	env.awaitBan("after the other address was unbanned")

	env.Must(fail2ban.Stop())
	env.AwaitSourceIP(true, env.ClientConns(8080, env.backend, env.other)...)
	env.Sh(env.backend, "! "+inShopNamespace+"nft list tables | grep f2b")
}

const inShopNamespace = `ip netns exec "$(heddle network inspect shop_edge --format '{{.Namespace}}')" `

func (env banEnv) createShop() {
	env.Sh(env.other, "heddle network create shop_edge --ipv6 && heddle service create shop --network shop_edge -p 8080:80 -p 8080:80/udp -p 8081:81")
	env.startBackend()
}

func (env banEnv) startBackend() {
	env.StartEchoBackend(env.backend, "web", "--network", "shop_edge", "--service", "shop")
}

// configureFail2ban adds a second jail, whose names would break a shell command or an nftables script.
func (env banEnv) configureFail2ban() {
	action, err := os.ReadFile("../../../deploy/fail2ban/heddle.py")
	env.Must(err)
	env.Sh(env.backend, "rm -f /etc/fail2ban/jail.d/* /var/lib/fail2ban/* && mkdir /run/fail2ban && touch "+shopLog)
	env.WriteFile(env.backend, "/etc/fail2ban/action.d/heddle.py", string(action))
	env.WriteFile(env.backend, "/etc/fail2ban/fail2ban.local", "[Definition]\nlogtarget = "+fail2banLog+"\n")

	jail := strings.Replace(harness.CodeBlocks(env.T, "ingress.md", "ini")[0], "/var/log/shop/error.log", shopLog, 1) + "maxretry = 1\nusedns = no\n"
	odd := strings.NewReplacer("[shop]", "[a b}$(id)]", "network=shop_edge", `network="--$(touch /run/expanded)"`).Replace(jail)
	env.WriteFile(env.backend, "/etc/fail2ban/jail.d/shop.conf", jail+odd)
	env.T.Cleanup(func() {
		if log, _ := os.ReadFile(env.backend.Path(fail2banLog)); env.T.Failed() {
			env.T.Logf("fail2ban:\n%s", log)
		}
		env.Must(env.backend.Run(context.Background(), "sh", "-c", "rm -rf /etc/fail2ban/action.d/heddle.py /etc/fail2ban/action.d/__pycache__"))
	})
}

func (env banEnv) startFail2ban() *lab.Process {
	env.Sh(env.backend, "rm -f "+fail2banLog)
	p, err := env.backend.Start(lab.Command{Args: []string{"fail2ban-server", "-xf", "start"}})
	env.Must(err)
	env.T.Cleanup(func() { _ = p.Kill() }) // it may have ended
	env.AwaitPrints(env.backend, "cat "+fail2banLog, "Jail 'shop' started")
	return p
}

// awaitBan waits until only the other client is served.
func (env banEnv) awaitBan(when string) {
	env.T.Helper()
	env.WaitFor(testenv.Timeout, when, func(context.Context) (err error) {
		for _, c := range env.spared {
			if _, _, err := c.Request(); err != nil {
				return fmt.Errorf("the other client, %s: %w", c, err)
			}
		}

		results := make(chan error)
		for _, c := range env.banned {
			go func() {
				if _, _, err := c.Request(); err != nil {
					results <- nil
				} else {
					results <- fmt.Errorf("%s is served", c)
				}
			}()
		}
		for range env.banned {
			err = errors.Join(err, <-results)
		}
		return err
	})
}

// download is an endless response.
type download struct {
	client net.Conn
	ended  chan struct{} // closed when the server cannot write any more
}

func (env banEnv) startDownload(c harness.ConnSpec) *download {
	var listener net.Listener
	env.Must(lab.InNetNS(harness.NetnsPath(env.backend, "web"), func() (err error) {
		listener, err = net.Listen("tcp", ":81")
		return err
	}))
	defer listener.Close()
	client, err := c.Dial()
	env.Must(err)
	server, err := listener.Accept()
	env.Must(err)
	env.T.Cleanup(func() { client.Close(); server.Close() })

	d := &download{client, make(chan struct{})}
	go func() {
		defer close(d.ended)
		for range time.Tick(2 * time.Millisecond) {
			if _, err := server.Write(make([]byte, 100)); err != nil {
				return
			}
		}
	}()
	env.Must(d.read(30_000, testenv.Timeout))
	return d
}

func (d *download) read(bytes int64, within time.Duration) error {
	_ = d.client.SetReadDeadline(time.Now().Add(within)) // the read reports a closed connection
	_, err := io.CopyN(io.Discard, d.client, bytes)
	return err
}

func (d *download) awaitEnd(env harness.Env) {
	select {
	case <-d.ended:
	case <-time.After(testenv.Timeout):
		env.T.Errorf("the server still sends the download from %s", d.client.RemoteAddr())
	}
}

// checkHostBanFails shows why the action exists: a ban in ufw's order misses a client of another node, and an open download.
func (env banEnv) checkHostBanFails() {
	client := env.Client.Addr()
	d := env.startDownload(env.ClientConn("tcp", env.backend.Addr(), 8081))
	defer d.client.Close()
	env.Sh(env.backend, fmt.Sprintf(
		"nft 'table ip ban { chain c { type filter hook forward priority -1; ct state established,related accept; ip saddr %s drop; }; }' && conntrack -D -s %[1]s", client))

	if _, _, err := env.ClientConn("tcp", env.backend.Addr(), 8080).Request(); err == nil {
		env.T.Error("the host's ban lets a new connection through that host")
	}
	env.AwaitSourceIP(true, env.ClientConn("tcp", env.other.Addr(), 8080))
	if err := d.read(150_000, testenv.Timeout); err != nil { // more than it has queued
		env.T.Errorf("the host's ban ended the download, unlike in the manual: %v", err)
	}
	env.Sh(env.backend, "nft delete table ip ban")
}

// checkTFTP downloads a file in a workload, with the manual's first rule and then with both.
func (env banEnv) checkTFTP() {
	env.Sh(env.Client, "mkdir /run/tftp && echo firmware >/run/tftp/image")
	server, err := env.Client.Start(lab.Command{Args: []string{
		"dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--port=0", "--enable-tftp", "--tftp-root=/run/tftp",
	}})
	env.Must(err)
	defer func() { env.Must(server.Kill()) }()
	get := func(seconds int, from netip.Addr) string {
		return fmt.Sprintf("timeout %d tftp %s -c get image /run/image; cat /run/image; rm /run/image", seconds, from)
	}
	env.AwaitPrints(env.backend, get(1, env.Client.Addr()), "firmware")

	rules := strings.ReplaceAll(harness.CodeBlocks(env.T, "networks.md", "sh")[0], "blue", "shop_edge")
	onHost, inNamespace, _ := strings.Cut(rules, "\n")
	env.Sh(env.backend, onHost)
	if out := env.Transcript(env.backend.Name(), "ip netns exec web "+get(1, env.Client.Addr())); strings.Contains(out, "firmware") {
		env.T.Error("the host's rule is enough, unlike in the manual")
	}
	env.Sh(env.backend, inNamespace)
	env.CheckOutput(env.backend, "ip netns exec web "+get(30, env.Client.Addr()), "firmware")
}
