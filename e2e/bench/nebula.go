//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// encryptedMTU is the MTU of heddle's encrypted networks on a 1500-byte underlay.
const encryptedMTU = 1370

// nebula compares Nebula, which always encrypts, with the baseline of the encrypted step. Nebula
// connects hosts rather than workloads, so its packets cross no bridge or veth.
func (b *bench) nebula(ctx context.Context) (err error) {
	version, err := exec.CommandContext(ctx, "nebula", "-version").Output()
	if err != nil {
		fmt.Fprintf(os.Stderr, "skipping the Nebula benchmarks: %v; apt-get install nebula\n", err)
		return nil
	}
	l, err := lab.New(ctx, "nebula", lab.Config{Hosts: 4})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	path, err := nebulaPath(ctx, l)
	if err != nil {
		return fmt.Errorf("failed to start Nebula: %w", err)
	}
	baseline, err := routedWireGuard(ctx, l.Host(3), l.Host(4))
	if err != nil {
		return err
	}
	path.userspace, baseline.userspace = true, true
	name := "nebula" + strings.TrimPrefix(strings.TrimSpace(string(version)), "Version:")
	return b.comparePaths(ctx, path, baseline, name+", encrypted: ", map[string]float64{tcp: 0})
}

// nebulaPath starts Nebula on the first two hosts. It exits with them.
func nebulaPath(ctx context.Context, l *lab.Lab) (netPath, error) {
	from, to := l.Host(1), l.Host(2)
	if err := from.Run(ctx, "sh", "-ec", nebulaCertificates, "sh", l.Dir()); err != nil {
		return netPath{}, err
	}
	for _, h := range []*lab.Host{from, to} {
		file := filepath.Join(l.Dir(), h.Name()+".yml")
		config := fmt.Appendf(nil, nebulaConfig, l.Dir(), h.Name(), to.Addr(), encryptedMTU)
		if err := os.WriteFile(file, config, 0o600); err != nil {
			return netPath{}, err
		}
		args := []string{"setsid", "nebula", "-config", file} // see plainWireGuard
		if _, err := h.Start(lab.Command{Args: args}); err != nil {
			return netPath{}, err
		}
	}
	w := netPath{
		from: from.Path("/proc/1/ns/net"), to: to.Path("/proc/1/ns/net"),
		addr: map[family]netip.Addr{ipv4: netip.MustParseAddr("10.202.0.2")},
	}
	return w, cluster.Eventually(ctx, 20*time.Second, func(ctx context.Context) error {
		return from.Run(ctx, "ping", "-c1", "-W1", "-Inebula0", w.addr[ipv4].String())
	})
}

const nebulaCertificates = `
cd "$1"
nebula-cert ca -name bench
nebula-cert sign -name n1 -ip 10.202.0.1/24
nebula-cert sign -name n2 -ip 10.202.0.2/24
`

// nebulaConfig uses the same socket buffer sizes as wireguard-go.
const nebulaConfig = `
pki: {ca: "%[1]s/ca.crt", cert: "%[1]s/%[2]s.crt", key: "%[1]s/%[2]s.key"}
static_host_map: {"10.202.0.2": ["%[3]s:4242"]}
listen: {host: 0.0.0.0, port: 4242, read_buffer: 7340032, write_buffer: 7340032}
tun: {dev: nebula0, mtu: %[4]d}
firewall:
  outbound: [{port: any, proto: any, host: any}]
  inbound: [{port: any, proto: any, host: any}]
`
