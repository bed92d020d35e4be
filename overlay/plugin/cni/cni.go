// Package cni is heddle as a plugin of the Container Network Interface, by its specification
// from 0.3.0 to 1.1.0.
package cni

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// Type is the name of the plugin's program, and its type in configurations.
const Type = "heddle-cni"

// Versions are those of the specification that the plugin speaks, the oldest first. They can be
// compared as strings.
var Versions = []string{"0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"}

// commands are what CNI_COMMAND may be, beside VERSION.
var commands = map[string]struct {
	since string   // the first version that has it
	needs []string // variables
	do    func(*call, context.Context) (any, error)
}{
	"ADD":    {"0.3.0", []string{envContainer, envNetns, envIfName}, (*call).add},
	"DEL":    {"0.3.0", []string{envContainer, envIfName}, (*call).del},
	"CHECK":  {"0.4.0", []string{envContainer, envNetns, envIfName}, (*call).check},
	"GC":     {"1.1.0", nil, (*call).gc},
	"STATUS": {"1.1.0", nil, (*call).status},
}

const (
	envContainer = "CNI_CONTAINERID"
	envNetns     = "CNI_NETNS"
	envIfName    = "CNI_IFNAME"
)

// call is one run of the plugin.
type call struct {
	plugin.Process
	input []byte
	head  head
	node  plugin.Node
}

// Run answers one call, and returns the exit code. Errors go to p.Out, too.
func Run(ctx context.Context, p plugin.Process) (code int) {
	ctx, cancel := context.WithTimeout(ctx, plugin.Timeout)
	defer cancel()
	c := call{Process: p}
	reply, err := c.answer(ctx)
	if err != nil {
		f := failureOf(err)
		f.Version = c.version()
		reply, code = f, 1
	}
	if reply != nil && json.NewEncoder(p.Out).Encode(reply) != nil {
		return 1
	}
	return code
}

// version is the one to answer in.
func (c *call) version() string {
	if slices.Contains(Versions, c.head.CNIVersion) {
		return c.head.CNIVersion
	}
	return slices.Max(Versions)
}

func (c *call) answer(ctx context.Context) (_ any, err error) {
	name := c.Env("CNI_COMMAND")
	command, known := commands[name]
	if !known && name != "VERSION" {
		return nil, fail(codeEnvironment, "CNI_COMMAND %.20q is unknown; container runtimes call this plugin with ADD, DEL, CHECK, GC, STATUS or VERSION", name)
	}
	if c.input, err = c.Input(); err != nil {
		return nil, fail(codeIO, "%s", err)
	}
	err = decode(c.input, &c.head)
	switch v := c.head.CNIVersion; {
	case name == "VERSION": // older runtimes send nothing
		return map[string]any{"cniVersion": c.version(), "supportedVersions": Versions}, nil
	case err != nil:
		return nil, err
	case !slices.Contains(Versions, v) || v < command.since:
		return nil, fail(codeVersion, "%s is not answered for cniVersion %.20q; use one from %s up to %s", name, v, command.since, slices.Max(Versions))
	case c.head.Name == "":
		return nil, fail(codeConfig, `the configuration has no "name"; `+useInstall)
	}
	for _, variable := range command.needs {
		if c.Env(variable) == "" {
			return nil, fail(codeEnvironment, "%s needs %s, which is not set", name, variable)
		}
	}
	c.node = c.Node(c.head.Socket)
	return command.do(c, ctx)
}

func (c *call) attachment() plugin.Attachment {
	return plugin.Attachment{
		Network: "cni/" + c.head.Name, Container: c.Env(envContainer), IfName: c.Env(envIfName),
	}
}

func (c *call) add(ctx context.Context) (any, error) {
	conf, err := parseConfig(c.input)
	if err != nil {
		return nil, err
	}
	r, err := conf.request(c.Env)
	if err != nil {
		return nil, err
	}
	reply, err := c.attachment().Attach(ctx, c.node, r)
	if err != nil {
		return nil, err
	}
	return conf.result(reply, r.Netns), nil
}

// del reads the head of the configuration alone: runtimes call it after an ADD that was refused.
func (c *call) del(ctx context.Context) (any, error) {
	return nil, c.attachment().Detach(ctx, c.node)
}

// check trusts the endpoint's state: the daemon repairs the kernel, and says so where it can't.
func (c *call) check(ctx context.Context) (any, error) {
	conf, err := parseConfig(c.input)
	if err != nil {
		return nil, err
	}
	own, err := c.node.Endpoints(ctx, true)
	if err != nil {
		return nil, err
	}
	a := c.attachment()
	i := slices.IndexFunc(own, func(e overlay.Endpoint) bool {
		return plugin.AttachmentOf(e) == a
	})
	if i < 0 {
		return nil, fail(codeContainer, "container %s has no interface %s in network %s; start it again", a.Container, a.IfName, conf.Network)
	}
	e := own[i]
	if e.State != overlay.EndpointReady {
		return nil, fail(codeOther, "the endpoint of %s is %s; `heddle doctor` says why",
			e.Name, e.State)
	}
	for _, p := range e.Addresses() {
		if !slices.ContainsFunc(conf.PrevResult.IPs, func(a address) bool {
			return a.Address == p
		}) {
			return nil, fail(codeOther, "%s has the address %s, which prevResult lacks; start the container again", e.Name, p)
		}
	}
	return nil, nil
}

func (c *call) gc(ctx context.Context) (any, error) {
	var conf struct {
		Valid []struct{ ContainerID, IfName string } `json:"cni.dev/valid-attachments"`
		// as the first edition of 1.1.0 has it
		Former []struct{ ContainerID, IfName string } `json:"cni.dev/attachments"`
	}
	if err := decode(c.input, &conf); err != nil {
		return nil, err
	}
	network, valid := c.attachment().Network, map[[2]string]bool{}
	for _, a := range slices.Concat(conf.Valid, conf.Former) {
		valid[[2]string{a.ContainerID, a.IfName}] = true
	}
	return nil, plugin.DetachFunc(ctx, c.node, func(a plugin.Attachment) bool {
		return a.Network == network && !valid[[2]string{a.Container, a.IfName}]
	})
}

// status does not fail while managers are away: the node attaches from its lease then.
func (c *call) status(ctx context.Context) (any, error) {
	conf, err := parseConfig(c.input)
	if err != nil {
		return nil, err
	}
	if _, err := c.node.Endpoints(ctx, true); err != nil {
		return nil, fail(codeUnavailable, "%s", err)
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	n, err := c.node.Network(ctx, conf.Network)
	if overlay.KindOf(err) == overlay.NotFound {
		return nil, fail(codeUnavailable, "%s", err)
	}
	if family := exhaustedFamily(n); err == nil && family != "" {
		return nil, fail(codeUnavailable, "network %s has no free %s address; add a subnet with `heddle network update %[1]s --subnet CIDR`", n.Name, family)
	}
	return nil, nil
}

// exhaustedFamily returns "IPv4" or "IPv6" if all of the network's subnets of that family are full,
// and "" otherwise. A container needs one address of each family that the network has.
func exhaustedFamily(n overlay.NetworkRow) string {
	for _, family := range []string{"IPv4", "IPv6"} {
		var full, free bool
		for _, s := range n.IPAM.Config {
			if s.Subnet.Addr().Is4() == (family == "IPv4") && s.Addresses > 0 {
				full, free = full || s.InUse >= s.Addresses, free || s.InUse < s.Addresses
			}
		}
		if full && !free {
			return family
		}
	}
	return ""
}

// Codes of errors. From 100 on they are a plugin's own.
const (
	codeVersion     = 1
	codeField       = 2
	codeContainer   = 3
	codeEnvironment = 4
	codeIO          = 5
	codeDecode      = 6
	codeConfig      = 7
	codeLater       = 11
	codeUnavailable = 50
	codeOther       = 100
)

// failure is an error as runtimes read it.
type failure struct {
	Version string `json:"cniVersion"`
	Code    int    `json:"code"`
	Msg     string `json:"msg"`
}

func (f failure) Error() string { return f.Msg }

func fail(code int, format string, args ...any) error {
	return failure{Code: code, Msg: fmt.Sprintf(format, args...)}
}

func failureOf(err error) failure {
	if f, ok := errors.AsType[failure](err); ok {
		return f
	}
	code := map[overlay.Kind]int{
		overlay.Invalid: codeConfig, overlay.NotFound: codeConfig, overlay.Unavailable: codeLater,
	}[overlay.KindOf(err)]
	return failure{Code: cmp.Or(code, codeOther), Msg: err.Error()}
}
