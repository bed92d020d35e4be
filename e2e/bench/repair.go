//go:build linux

package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// driftCases are manual changes to a network's kernel state, each with a command that succeeds once
// it is repaired. NS is the network's namespace, FAR and ADDR are the MAC and IP of a remote
// endpoint, and PORT is the bridge port of a local one.
var driftCases = []struct{ do, repaired string }{
	{
		"bridge -n NS fdb del FAR dev vxlan0 self",
		"bridge -n NS fdb show dev vxlan0 | grep -q 'FAR dst'",
	},
	{
		"bridge -n NS fdb del FAR dev vxlan0 master",
		"bridge -n NS fdb show dev vxlan0 | grep -q 'FAR master'",
	},
	{"ip -n NS neigh del ADDR dev br0", "ip -n NS neigh show ADDR nud permanent | grep -q FAR"},
	{
		"ip -n NS neigh replace ADDR lladdr 02:00:00:00:00:99 dev br0 nud permanent",
		"ip -n NS neigh show ADDR nud permanent | grep -q FAR",
	},
	{"ip -n NS link set vxlan0 mtu 1300", "! ip -n NS link show vxlan0 | grep -q 'mtu 1300'"},
	{"ip -n NS link set PORT nomaster", "ip -n NS link show PORT | grep -q 'master br0'"},
	{
		"ip -n NS link del vxlan0",
		"ip -n NS neigh show ADDR nud permanent | grep -q FAR && bridge -n NS fdb show dev vxlan0 2>/dev/null | grep -q 'FAR dst'",
	},
	{"ip -n NS route flush default", "ip -n NS route show default | grep -q uplink"},
	{"nft delete table inet heddle", "nft list chain inet heddle judge 2>/dev/null | grep -q drop"},
	{"nft flush chain inet heddle input", "nft list chain inet heddle input | grep -q goto"},
}

// repair measures the time from a manual change until the daemon has reverted it.
func (b *bench) repair(ctx context.Context) error {
	cleanup, err := b.attachOnAll(ctx, "repair")
	if err != nil {
		return err
	}
	h := b.c.Host(5)
	local, err := localEndpoint(ctx, client(h), "repair-"+h.Name())
	if err != nil {
		return err
	}
	remote, err := localEndpoint(ctx, client(b.c.Host(4)), "repair-"+b.c.Host(4).Name())
	if err != nil {
		return err
	}
	var rows []cluster.Network
	if err := b.c.JSON(ctx, h, &rows, "network", "inspect", "repair"); err != nil {
		return err
	}
	names := strings.NewReplacer("NS", rows[0].Namespace, "FAR", remote.MAC, "ADDR",
		remote.IPv4.Addr().String(), "PORT", "ep-"+local.ID[:12])
	s, err := repeat(b.n, func(i int) (float64, error) {
		d := driftCases[i%len(driftCases)]
		ctx, cancel := context.WithTimeout(ctx, 40*time.Second)
		defer cancel()
		line := names.Replace(d.do + " && a=$(date +%s%N) && until " + d.repaired +
			"; do :; done && echo $((($(date +%s%N) - a) / 1000))")
		out, err := h.Output(ctx, "sh", "-c", line)
		if err != nil {
			return 0, fmt.Errorf("after %s: %w", names.Replace(d.do), err)
		}
		us, err := strconv.ParseFloat(strings.TrimSpace(out), 64)
		return us / 1000, err
	})
	if err != nil {
		return err
	}
	b.add(result{
		Name: "kernel state changed manually → repaired", Unit: "ms", Targets: []target{atMost(p99, 1000)},
		Note: "cycles through FDB and neighbor entries, links, routes, tables and rules; includes the time to poll with ip, bridge and nft",
	}, s)
	return cleanup()
}
