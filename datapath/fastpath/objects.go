package fastpath

import (
	"bytes"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/hostinfo"
)

//go:generate bpf/compile.sh bpf/fastpath.o

//go:embed bpf/fastpath.o
var object []byte

// Object returns the compiled programs as an ELF file.
func Object() []byte { return bytes.Clone(object) }

// Names in the object.
const (
	programPrefix   = "heddle_"
	portProgram     = "heddle_port"
	vxlanProgram    = "heddle_vxlan"
	rememberProgram = "heddle_remember"
	uplinkProgram   = "heddle_uplink"
	shortcutProgram = "heddle_shortcut"
	gatewayProgram  = "heddle_gateway"
	underlayProgram = "heddle_underlay"
	probeProgram    = "heddle_probe"

	wireGuardProgram    = "heddle_wg"
	tunnelUplinkProgram = "heddle_wg_link"

	expiryMap, trafficMap, verdictsMap = "expiry", "traffic", "verdicts"
	shortcutsMap, epochMap             = "shortcuts", "epoch"
)

// objects holds the maps and programs of one version. They are pinned as DIR/DIGEST/MAP and
// DIR/DIGEST/VNI/PROGRAM. VNI 0 holds the programs shared by all networks.
type objects struct {
	dir  string
	spec *ebpf.CollectionSpec
	maps map[string]*ebpf.Map

	without []Feature // see Config

	underlayID ebpf.ProgramID // of the underlay program, once it has been attached

	hasShortcuts      bool  // their program is loaded
	shortcutsRejected error // by the verifier
}

// errNoFS means that no bpffs is mounted.
var errNoFS = errors.New("no BPF file system is mounted")

// openObjects adopts the pinned objects or creates them. It removes those of other versions.
func openObjects(dir string, elf []byte, without ...Feature) (*objects, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(filepath.Dir(dir), &fs); err != nil || fs.Type != unix.BPF_FS_MAGIC {
		return nil, fmt.Errorf("%w at %s; run `mount -t bpf bpf %[2]s`",
			errNoFS, filepath.Dir(dir))
	}

	spec, err := ebpf.LoadCollectionSpecFromReader(bytes.NewReader(elf))
	if err != nil {
		return nil, fmt.Errorf("failed to parse the eBPF programs: %w", err)
	}

	digest := fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(slices.Clip(elf), without))) // both determine the programs
	o := &objects{dir: filepath.Join(dir, digest), spec: spec, maps: map[string]*ebpf.Map{}, without: without}
	if !o.arePinned() {
		if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(o.dir, 0o700)); err != nil {
			return nil, err
		}
	}

	for _, name := range o.mapNames() {
		m := spec.Maps[name].Copy()
		m.Pinning = ebpf.PinByName
		o.maps[name], err = ebpf.NewMapWithOptions(m, ebpf.MapOptions{PinPath: o.dir})
		if err != nil {
			o.close()
			return nil, loadError(err)
		}
	}

	if err := o.detectFeatures(); err != nil {
		o.close()
		return nil, err
	}
	trial, err := o.program(rememberProgram, 0)
	if err != nil {
		o.close()
		return nil, err
	}
	return o, trial.Close()
}

// loadError explains in one line why the kernel rejected a map or program.
func loadError(err error) error {
	// Such a kernel also charges maps to RLIMIT_MEMLOCK and so reports EPERM, but a higher limit would
	// not make it accept the programs.
	if release, older := hostinfo.OlderThan(5, 11); older {
		return fmt.Errorf("the eBPF programs require Linux 5.11, but this is %s", release)
	}
	if v, is := errors.AsType[*ebpf.VerifierError](err); is && len(v.Log) > 0 {
		return fmt.Errorf("the verifier refuses the eBPF programs, which require Linux 5.11: %w", v)
	}
	if errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES) {
		return errors.New("the kernel does not permit eBPF: it is locked down, or the daemon lacks CAP_BPF")
	}
	return fmt.Errorf("failed to load the eBPF programs: %w", err)
}

// mapNames returns the names of the maps that all programs share.
func (o *objects) mapNames() (names []string) {
	for name := range o.spec.Maps {
		if name[0] != '.' { // skip data sections such as .rodata
			names = append(names, name)
		}
	}
	return names
}

func (o *objects) arePinned() bool {
	for _, name := range o.mapNames() {
		if _, err := os.Stat(filepath.Join(o.dir, name)); err != nil {
			return false
		}
	}
	return true
}

func (o *objects) close() {
	for _, m := range o.maps {
		m.Close()
	}
}

// program returns a network's program, loading and pinning it if necessary. The caller closes it.
// If o is nil, it returns the zero program.
func (o *objects) program(name string, vni uint32) (p program, err error) {
	if o == nil {
		return p, nil
	}
	if p.Program, err = o.load(name, vni); err != nil {
		return p, err
	}

	info, err := p.Info()
	if err != nil {
		return program{}, errors.Join(err, p.Close())
	}
	p.id, _ = info.ID()
	return p, nil
}

func (o *objects) load(name string, vni uint32) (*ebpf.Program, error) {
	pin := filepath.Join(o.dir, fmt.Sprint(vni), name)
	if p, err := ebpf.LoadPinnedProgram(pin, nil); !errors.Is(err, os.ErrNotExist) {
		return p, err
	}

	spec := o.spec.Copy()
	spec.Programs = map[string]*ebpf.ProgramSpec{name: spec.Programs[name]}
	if err := spec.Variables["network_vni"].Set(vni); err != nil {
		return nil, err
	}
	c, err := ebpf.NewCollectionWithOptions(spec, ebpf.CollectionOptions{MapReplacements: o.maps})
	if err != nil {
		return nil, loadError(err)
	}
	defer c.Close()

	err = errors.Join(os.MkdirAll(filepath.Dir(pin), 0o700), c.Programs[name].Pin(pin))
	if err != nil {
		return nil, fmt.Errorf("failed to pin %s: %w", name, err)
	}

	// This fails harmlessly if the network already has counters.
	_ = o.maps[trafficMap].Update(vni, []traffic{}, ebpf.UpdateNoExist)
	return c.DetachProgram(name), nil
}

// keepOnly removes the programs and counters of all other networks.
func (o *objects) keepOnly(vnis map[uint32]bool) error {
	pins, err := os.ReadDir(o.dir)
	for _, pin := range pins {
		if vni, _ := strconv.ParseUint(pin.Name(), 10, 24); vni != 0 && !vnis[uint32(vni)] {
			_ = o.maps[trafficMap].Delete(uint32(vni)) // may be missing if the map was full
			err = errors.Join(err, os.RemoveAll(filepath.Join(o.dir, pin.Name())))
		}
	}
	return err
}

// renew activates the programs for d from now.
func renew(expiry *ebpf.Map, d time.Duration) error {
	now, err := monotonicTime()
	if err != nil {
		return err
	}
	return expiry.Put(uint32(0), uint64(now+d))
}

// monotonicTime reads the programs' clock.
func monotonicTime() (time.Duration, error) {
	var now unix.Timespec
	err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now)
	return time.Duration(now.Nano()), err
}

// expire makes the programs pass every frame to the kernel. If it fails, they still expire after
// Lifetime.
func expire(expiry *ebpf.Map) { _ = expiry.Put(uint32(0), uint64(0)) }

// expireAll expires the programs of every pinned version.
func expireAll(dir string) {
	pins, _ := filepath.Glob(filepath.Join(dir, "*", expiryMap))
	for _, pin := range pins {
		if m, err := ebpf.LoadPinnedMap(pin, nil); err == nil {
			expire(m)
			m.Close()
		}
	}
}
