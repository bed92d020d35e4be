//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/vm"
)

// wireguard is a short version of encrypted that uses kernel WireGuard. It reruns this binary in a
// Debian VM, with the hosts in namespaces there.
func (b *bench) wireguard(ctx context.Context) (err error) {
	if os.Args[0] == vm.Program {
		return b.runStage(ctx, cluster.Config{Managers: 1, Workers: 1, Spare: 2},
			[]step{{b.step, (*bench).emulatedWireGuard}})
	}
	if reason := vm.Missing(); reason != "" {
		fmt.Fprintln(os.Stderr, "skipped:", reason)
		return nil
	}
	l, err := vm.New(ctx, vm.Config{Hosts: 1, Files: func(root string) error {
		wg, err := exec.LookPath("wg")
		if err != nil {
			return err
		}
		return exec.CommandContext(ctx, "cp", wg, root+"/usr/local/bin").Run()
	}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	out, err := l.Hosts()[0].Output(ctx, "sh", "-ec", "HEDDLE=/usr/local/bin/heddle "+vm.Program+
		" -run '^"+b.step+"$' -json /run/bench.json >&2; cat /run/bench.json")
	if err != nil {
		return err
	}
	var remote report
	err = json.Unmarshal([]byte(out), &remote)
	b.results = append(b.results, remote.Results...)
	return err
}

// emulatedWireGuard is the part that runs in the VM. It sends less data because emulation is slow.
func (b *bench) emulatedWireGuard(ctx context.Context) error {
	const pairs, size = 60, 256 << 10 // size is bytes per run
	if _, err := b.c.Do(ctx, b.c.Host(1), "network", "create", "wg", "--encrypted"); err != nil {
		return err
	}
	ours, mtu, err := b.overlayPath(ctx, "wg")
	if err != nil {
		return err
	}
	baseline, err := plainEncryptedVXLAN(ctx, b.c.Host(3), b.c.Host(4), mtu)
	if err != nil {
		return err
	}
	send := func(out, in int) (float64, error) { return sendStream(out, in, size, unpinned) }
	var r rates
	err = r.round(ctx, pairs,
		func() (flow, error) { return ours.open(ipv4, unix.SOCK_STREAM, send) },
		func() (flow, error) { return baseline.open(ipv4, unix.SOCK_STREAM, send) })
	if err != nil {
		return err
	}
	low, high := medianInterval(r.ratios())
	b.add(result{
		Name: "kernel WireGuard: TCP throughput over IPv4, relative to " + baseline.name,
		Unit: "ratio", Targets: []target{atLeast(median, 0.95)},
		Interval: []float64{low, high},
		Note: fmt.Sprintf("in QEMU with an emulated CPU; interleaved pairs; 95%% CI of the median %.3f to %.3f; %s: %s Mbit/s",
			low, high, baseline.name, formatNumber(1000*medianOf(r.baseline))),
	}, r.ratios())
	return nil
}
