//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"

	"github.com/heddle-net/heddle/e2e/lab"
)

// segmentedTraffic compares two paths on an underlay that carries only packets of its MTU, like a cloud's
// NIC. A veth otherwise passes 64 KiB at once.
func (b *bench) segmentedTraffic(ctx context.Context, ours, plain netPath) error {
	if err := b.setUnderlayOffloads(ctx, "off", "on"); err != nil {
		return err
	}
	targets := map[string]float64{tcp: 1, udp: 1, roundTrips: 1}
	if err := b.comparePaths(ctx, ours, plain, "segmenting underlay: ", targets); err != nil {
		return err
	}

	const withoutGRO = "segmenting underlay without GRO: "
	slow, err := b.pathWithoutFastPath(ctx, b.c.Spare())
	if err = errors.Join(err, b.setUnderlayOffloads(ctx, "off", "off")); err != nil {
		return err
	}
	if err := b.comparePaths(ctx, ours, slow, withoutGRO, map[string]float64{tcp: 1}); err != nil {
		return err
	}
	return b.setUnderlayOffloads(ctx, "on", "off")
}

// setUnderlayOffloads turns segmentation offload and GRO "on" or "off" on every host's NIC.
func (b *bench) setUnderlayOffloads(ctx context.Context, segmentation, gro string) error {
	for i, h := range b.c.Hosts() {
		err := h.Run(ctx, "ethtool", "-K", "eth0", "gro", gro, "tso", segmentation,
			"tx-udp_tnl-segmentation", segmentation, "tx-udp_tnl-csum-segmentation", segmentation)
		if err == nil { // a veth applies GRO only if its peer has no TSO
			err = b.c.InSwitch(exec.CommandContext(ctx, "ethtool", "-K", fmt.Sprint("p", 1+i), "tso", segmentation).Run)
		}
		if err != nil {
			return fmt.Errorf("failed to set the offloads of %s: %w", h.Name(), err)
		}
	}
	return nil
}

// slowNetwork is the network of pathWithoutFastPath.
const slowNetwork = "bridged"

// pathWithoutFastPath joins two spare hosts with the fast path disabled, and connects them with an overlay.
// Their plain VXLAN is no longer a baseline afterwards.
func (b *bench) pathWithoutFastPath(ctx context.Context, hosts []*lab.Host) (netPath, error) {
	const config = "/run/no-fast-path.toml"
	token, err := b.c.Do(ctx, b.c.Host(1), "token", "create", "worker", "-q")
	if err != nil {
		return netPath{}, err
	}
	for _, h := range hosts {
		err := errors.Join(h.StopDaemon(), h.Run(ctx, "sh", "-c", "echo 'fast-path = false' >"+config), h.StartDaemon("--config", config))
		if err == nil {
			err = b.c.Join(ctx, h, token)
		}
		if err != nil {
			return netPath{}, err
		}
	}

	if err := client(b.c.Host(1)).createNetwork(ctx, slowNetwork); err != nil {
		return netPath{}, err
	}
	path, _, err := b.overlayPathBetween(ctx, slowNetwork, hosts)
	path.name = "no fast path"
	return path, err
}
