//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/vm"
)

// emulation is a way to run a virtual machine for what this machine's kernel may lack.
type emulation struct {
	name    string
	bootArg string
	// qemu returns QEMU's options. It may create files in dir.
	qemu    func(dir string) ([]string, error)
	compare func(tunnels, context.Context) error // for kernel WireGuard
}

var counted = emulation{name: "counted", bootArg: "maxcpus=1", qemu: countingQemu, compare: tunnels.count}

var emulations = []emulation{
	counted,
	{name: "timed", qemu: func(string) ([]string, error) { return []string{"-smp", "2"}, nil }, compare: tunnels.time},
}

// countingQemu returns the options for a guest whose clock advances by one nanosecond for each instruction.
//
// Such a guest's CPUs share one thread, and QEMU changes between them whenever a timer fires. An unused filter
// provides one every 4,000 instructions, which inTurns controls through the second serial port. The next
// CPU's turn is spent on that timer, so the second of three CPUs stays offline.
func countingQemu(dir string) ([]string, error) {
	monitor := filepath.Join(dir, "monitor")
	return []string{
		"-icount", "shift=0", "-smp", "3",
		"-cpu", "max,-erms,-fsrm,-la57", // with ERMS, the kernel copies with "rep movsb", which counts once for each byte
		"-netdev", "hubport,id=unused,hubid=0", "-object", "filter-buffer,id=turns,netdev=unused,interval=4,status=off",
		"-monitor", "pipe:" + monitor, "-serial", "file:" + monitor + ".in",
	}, errors.Join(unix.Mkfifo(monitor+".in", 0o600), os.Symlink(os.DevNull, monitor+".out"))
}

// inTurns runs step on two alternating CPUs of a countingQemu.
func inTurns(step func() error) error {
	setTimer := func(status string) error {
		return os.WriteFile("/dev/ttyS1", []byte("qom-set /objects/turns status "+status+"\n"), 0)
	}
	if err := errors.Join(os.WriteFile("/sys/devices/system/cpu/cpu2/online", []byte("1"), 0), setTimer("on")); err != nil {
		return fmt.Errorf("failed to add a second CPU: %w", err)
	}
	return errors.Join(step(), setTimer("off")) // an idle guest is slow with the timer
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

	wg, err := exec.LookPath("wg")
	if err != nil {
		return err
	}
	for _, e := range emulations {
		results, err := e.run(ctx, b.step, guestNeeds{programs: []string{wg}, script: "modprobe wireguard"})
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
modprobe -a vxlan bridge veth cls_bpf sch_ingress nft_ct nft_masq nft_chain_nat nft_fib_inet`

// guestNeeds is what a step needs in its virtual machine.
type guestNeeds struct {
	programs []string // of this machine, to copy into the PATH
	script   string   // runs after warmUp
	memory   int      // MiB; zero is the default
}

// run boots a virtual machine, and returns the results of a step in it.
func (e emulation) run(ctx context.Context, step string, needs guestNeeds) (_ []result, err error) {
	dir, err := os.MkdirTemp("", "heddle-bench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	qemu, err := e.qemu(dir)
	if err != nil {
		return nil, err
	}

	l, err := vm.New(ctx, vm.Config{
		Hosts: 1, Memory: needs.memory, Kernel: vm.Linux612, QemuOptions: qemu,
		BootOptions: map[string]string{"n1": "tsc=reliable cryptomgr.notests " + e.bootArg},
		Files: func(root string) error {
			return exec.CommandContext(ctx, "cp", append([]string{"-t", root + "/usr/local/bin"}, needs.programs...)...).Run()
		},
	})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, l.Close()) }()

	if err := l.Hosts()[0].Run(ctx, "sh", "-ec", warmUp+"\n"+needs.script); err != nil {
		return nil, err
	}
	out, err := l.Hosts()[0].Output(ctx, "env", "HEDDLE=/usr/local/bin/heddle", emulationVariable+"="+e.name,
		"sh", "-ec", vm.Program+" -run '^"+step+"$' -without='"+unusedFeatures+"' -json /run/bench.json >&2; cat /run/bench.json")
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

	runtime.GOMAXPROCS(4) // a raw system call keeps its processor while it blocks
	return e.compare(tunnels{b: b, ours: ours, baseline: baseline, senders: []*lab.Host{b.c.Host(1), routed.Host(1)}}, ctx)
}
