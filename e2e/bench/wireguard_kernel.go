//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/vm"
)

// emulation is a way to run the virtual machine in which kernel WireGuard is measured.
type emulation struct {
	name  string
	qemu  []string
	pairs int
	// counted means that the guest's clock advances by one nanosecond for each instruction.
	counted bool
}

var emulations = []emulation{
	// With ERMS, the kernel copies with "rep movsb", which QEMU counts once for each byte.
	{name: "counted", qemu: []string{"-icount", "shift=0", "-cpu", "max,-erms,-fsrm,-la57"}, pairs: 21, counted: true},
	{name: "timed on two CPUs", qemu: []string{"-smp", "2"}, pairs: 40},
}

// emulationVariable tells the benchmark inside the virtual machine the name of its emulation.
const emulationVariable = "HEDDLE_EMULATION"

// wireguard compares an encrypted overlay with a routed tunnel, both on kernel WireGuard. It reruns
// this binary in a Debian VM for each emulation, with the hosts in namespaces there.
func (b *bench) wireguard(ctx context.Context) error {
	for _, e := range emulations {
		if e.name == os.Getenv(emulationVariable) {
			return b.runStage(ctx, cluster.Config{Managers: 1, Workers: 1}, []step{{b.step, e.measure}})
		}
	}
	if reason := vm.Missing(); reason != "" {
		fmt.Fprintln(os.Stderr, "skipped:", reason)
		return nil
	}

	for _, e := range emulations {
		results, err := e.run(ctx, b.step)
		if err != nil {
			return fmt.Errorf("%s: %w", e.name, err)
		}
		b.results = append(b.results, results...)
	}
	return nil
}

// warmUp makes QEMU translate the daemon's code and loads the kernel's modules, before any deadline applies.
const warmUp = `systemctl start heddle
systemctl stop heddle systemd-udevd-control.socket systemd-udevd-kernel.socket systemd-udevd
modprobe -a wireguard vxlan bridge veth cls_bpf sch_ingress nft_ct nft_masq nft_chain_nat nft_fib_inet`

// run boots a virtual machine, and returns the results of a step in it.
func (e emulation) run(ctx context.Context, step string) (_ []result, err error) {
	wg, err := exec.LookPath("wg")
	if err != nil {
		return nil, err
	}
	l, err := vm.New(ctx, vm.Config{
		Hosts: 1, Kernel: vm.Linux612, QemuOptions: e.qemu,
		BootOptions: map[string]string{"n1": "tsc=reliable cryptomgr.notests"},
		Files:       func(root string) error { return exec.CommandContext(ctx, "cp", wg, root+"/usr/local/bin").Run() },
	})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, l.Close()) }()

	if err := l.Hosts()[0].Run(ctx, "sh", "-ec", warmUp); err != nil {
		return nil, err
	}
	out, err := l.Hosts()[0].Output(ctx, "env", "HEDDLE=/usr/local/bin/heddle", emulationVariable+"="+e.name,
		"sh", "-ec", vm.Program+" -run '^"+step+"$' -json /run/bench.json >&2; cat /run/bench.json")
	if err != nil {
		return nil, err
	}
	var remote report
	err = json.Unmarshal([]byte(out), &remote)
	return remote.Results, err
}

// masquerade is the least that lets a host's containers reach the Internet. Docker has more rules.
const masquerade = `table ip engine {
	chain forward { type filter hook forward priority 0; ct state established,related accept; }
	chain out { type nat hook postrouting priority 100; ip saddr 10.201.0.0/16 ip daddr != 10.201.0.0/16 masquerade; }
}`

// encryptedAndRouted returns a path through an encrypted overlay and its baseline, between masquerading hosts.
func (b *bench) encryptedAndRouted(ctx context.Context, routed *lab.Lab) (ours, baseline netPath, err error) {
	if _, err := b.c.Do(ctx, b.c.Host(1), "network", "create", "wg", "--encrypted"); err != nil {
		return ours, baseline, err
	}
	if ours, _, err = b.overlayPath(ctx, "wg"); err != nil {
		return ours, baseline, err
	}
	if baseline, err = routedWireGuard(ctx, routed.Host(1), routed.Host(2)); err != nil {
		return ours, baseline, err
	}
	for _, h := range slices.Concat(b.c.Hosts(), routed.Hosts()) {
		if err := h.Run(ctx, "nft", masquerade); err != nil {
			return ours, baseline, err
		}
	}
	return ours, baseline, b.awaitFastPath(ctx, "first stage")
}

// measure is the part that runs in the virtual machine.
func (e emulation) measure(b *bench, ctx context.Context) (err error) {
	routed, err := lab.New(ctx, "routed", lab.Config{Hosts: 2}) // without daemons, which are slow to emulate
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, routed.Close()) }()
	ours, baseline, err := b.encryptedAndRouted(ctx, routed)
	if err != nil {
		return err
	}

	for _, k := range []struct {
		name, unit string
		load       lockstep
		least      float64
	}{
		{"TCP", "byte", lockstepStream, 0.95},
		{"64-byte UDP", "packet", lockstepBursts, 1},
		{roundTrips, "round trip", lockstepRoundTrips, 1.05},
	} {
		var r rates
		if err := r.round(ctx, e.pairs, k.load.over(ours), k.load.over(baseline)); err != nil {
			return fmt.Errorf("%s: %w", k.name, err)
		}

		name := fmt.Sprintf("kernel WireGuard, %s: %s", e.name, k.name)
		low, high := medianInterval(r.ratios())
		ratio := result{
			Name: name + ", relative to " + baseline.name, Unit: "ratio", Interval: []float64{low, high},
			Note: fmt.Sprintf("speed in interleaved pairs; 95%% CI of the median %.3f to %.3f", low, high),
		}
		if e.counted {
			ratio.Targets, ratio.Baseline = []target{atLeast(median, k.least)}, medianOf(reciprocals(r.baseline))
			b.add(result{Name: name, Unit: "instructions per " + k.unit}, reciprocals(r.measured))
		}
		b.add(ratio, r.ratios())
	}
	return nil
}

func reciprocals(rates []float64) (costs []float64) {
	for _, rate := range rates {
		costs = append(costs, 1/rate)
	}
	return costs
}
