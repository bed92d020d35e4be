// Package cni implements heddle's Container Network Interface (CNI) plugin. It supports versions
// 0.3.0 to 1.1.0 of the specification.
package cni

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// Type is the name of the plugin binary, and its type in network configurations.
const Type = "heddle-cni"

// Versions lists the supported versions of the specification, oldest first.
var Versions = []string{"0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"}

// errOther is the code of errors that the specification has no code for. Codes from 100 on are
// reserved for plugins.
const errOther = 100

// invocation is one run of the plugin. It implements version.PluginInfo, because the library's
// implementation does not answer VERSION in the version that the runtime requested.
type invocation struct {
	plugin.Process
	conf baseConfig
	node plugin.Node
}

// Run handles one invocation and returns the exit code. It writes the result or error to p.Out.
//
// Run changes the process's CNI_* variables and replaces os.Stdin while it runs, so it must not be
// called concurrently.
func Run(ctx context.Context, p plugin.Process) (code int) {
	ctx, cancel := context.WithTimeout(ctx, plugin.Timeout)
	defer cancel()

	c := invocation{Process: p}
	err := c.dispatch(ctx)
	if err == nil {
		return 0
	}

	// The specification requires cniVersion in errors, but types.Error lacks it.
	type errorReply struct {
		CNIVersion string `json:"cniVersion"`
		*types.Error
	}
	_ = json.NewEncoder(p.Out).Encode(errorReply{CNIVersion: c.replyVersion(), Error: toCNIError(err)})
	return 1
}

func (c *invocation) dispatch(ctx context.Context) error {
	// Check the command before reading stdin, which blocks if a user runs the binary in a terminal.
	command := c.Env("CNI_COMMAND")
	if !slices.Contains([]string{"ADD", "DEL", "CHECK", "GC", "STATUS", "VERSION"}, command) {
		return errorf(types.ErrInvalidEnvironmentVariables,
			"unknown CNI_COMMAND %.20q; container runtimes call this plugin with ADD, DEL, CHECK, GC, STATUS or VERSION",
			command)
	}

	input, err := c.Input()
	if err != nil {
		return errorf(types.ErrIOFailure, "%s", err)
	}
	// Older runtimes send no configuration with VERSION.
	if err := decode(input, &c.conf); err != nil && command != "VERSION" {
		return err
	}

	restore, err := prepareProcess(c.Env, input)
	if err != nil {
		return errorf(types.ErrIOFailure, "failed to prepare the request: %s", err)
	}
	defer restore()

	handle := func(f func(context.Context, *skel.CmdArgs) error) func(*skel.CmdArgs) error {
		return func(args *skel.CmdArgs) error {
			c.node = c.Node(c.conf.Socket)
			if err := f(ctx, args); err != nil {
				return toCNIError(err)
			}
			return nil
		}
	}
	handlers := skel.CNIFuncs{
		Add:    handle(c.add),
		Del:    handle(c.del),
		Check:  handle(c.check),
		GC:     handle(c.gc),
		Status: handle(c.status),
	}

	// The result is a *types.Error, so a nil one must not be returned as an error.
	if err := skel.PluginMainFuncsWithError(handlers, c, ""); err != nil {
		return err
	}
	return nil
}

// prepareProcess puts a request into the process's environment and stdin, which are the only places
// that skel reads it from. The returned function restores stdin.
func prepareProcess(env func(string) string, input []byte) (restore func(), err error) {
	for _, name := range []string{"CNI_COMMAND", "CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME", "CNI_ARGS"} {
		err = cmp.Or(err, os.Setenv(name, env(name)))
	}

	// skel requires CNI_PATH, which is optional here because heddle runs no other plugins. Its check
	// of the namespace is disabled because it runs after the command has already taken effect.
	err = cmp.Or(err, os.Setenv("CNI_PATH", "unused"), os.Setenv("CNI_NETNS_OVERRIDE", "1"))
	if err != nil {
		return nil, err
	}

	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	go func() {
		_, _ = w.Write(input) // fails only if skel rejects the request without reading it
		w.Close()
	}()

	stdin := os.Stdin
	os.Stdin = r
	return func() {
		os.Stdin = stdin
		r.Close()
	}, nil
}

// replyVersion returns the requested version if it is supported, and otherwise the newest one.
func (c *invocation) replyVersion() string {
	if slices.Contains(Versions, c.conf.CNIVersion) {
		return c.conf.CNIVersion
	}
	return Versions[len(Versions)-1]
}

var _ version.PluginInfo = (*invocation)(nil)

// SupportedVersions returns Versions.
func (c *invocation) SupportedVersions() []string { return Versions }

// Encode writes the reply to VERSION. Like every reply it goes to c.Out, not to skel's os.Stdout.
func (c *invocation) Encode(io.Writer) error {
	return json.NewEncoder(c.Out).Encode(map[string]any{
		"cniVersion":        c.replyVersion(),
		"supportedVersions": Versions,
	})
}

func (c *invocation) attachment(args *skel.CmdArgs) plugin.Attachment {
	return plugin.Attachment{
		Network:   "cni/" + c.conf.Name,
		Container: args.ContainerID,
		IfName:    args.IfName,
	}
}

func (c *invocation) add(ctx context.Context, args *skel.CmdArgs) error {
	conf, err := parseConfig(args.StdinData)
	if err != nil {
		return err
	}
	r, err := conf.request(args)
	if err != nil {
		return err
	}

	reply, err := c.attachment(args).Attach(ctx, c.node, r)
	if err != nil {
		return err
	}

	result, err := conf.result(reply, r.Netns).GetAsVersion(conf.CNIVersion)
	if err != nil {
		return err
	}
	return json.NewEncoder(c.Out).Encode(result)
}

// del does not validate the full configuration, because runtimes also call DEL after a failed ADD.
func (c *invocation) del(ctx context.Context, args *skel.CmdArgs) error {
	return c.attachment(args).Detach(ctx, c.node)
}

// check relies on the endpoint's state instead of inspecting the kernel. The daemon repairs the
// kernel's configuration, and changes the state if it cannot.
func (c *invocation) check(ctx context.Context, args *skel.CmdArgs) error {
	conf, err := parseConfig(args.StdinData)
	if err != nil {
		return err
	}
	local, err := c.node.Endpoints(ctx, true)
	if err != nil {
		return err
	}

	attachment := c.attachment(args)
	i := slices.IndexFunc(local, func(e overlay.Endpoint) bool {
		return plugin.AttachmentOf(e) == attachment
	})
	if i < 0 {
		return errorf(types.ErrUnknownContainer,
			"container %s has no interface %s in network %s; restart the container",
			attachment.Container, attachment.IfName, conf.Network)
	}

	e := local[i]
	if e.State != overlay.EndpointReady {
		return errorf(errOther, "the endpoint of %s is %s; run `heddle doctor` to find the cause", e.Name, e.State)
	}
	for _, p := range e.Addresses() {
		isSame := func(ip *types100.IPConfig) bool { return ip.Address.String() == p.String() }
		if !slices.ContainsFunc(conf.PrevResult.IPs, isSame) {
			return errorf(errOther, "address %s of %s is missing from prevResult; restart the container", p, e.Name)
		}
	}
	return nil
}

// gc removes the network's attachments that the runtime does not list as valid.
func (c *invocation) gc(ctx context.Context, args *skel.CmdArgs) error {
	var conf struct {
		Valid []types.GCAttachment `json:"cni.dev/valid-attachments"`
		// The first edition of version 1.1.0 used this key.
		Former []types.GCAttachment `json:"cni.dev/attachments"`
	}
	if err := decode(args.StdinData, &conf); err != nil {
		return err
	}

	network := c.attachment(args).Network
	valid := map[types.GCAttachment]bool{}
	for _, a := range slices.Concat(conf.Valid, conf.Former) {
		valid[a] = true
	}
	return plugin.DetachFunc(ctx, c.node, func(a plugin.Attachment) bool {
		return a.Network == network && !valid[types.GCAttachment{ContainerID: a.Container, IfName: a.IfName}]
	})
}

// status succeeds while the managers are unreachable, because the node can still allocate addresses
// from its lease.
func (c *invocation) status(ctx context.Context, args *skel.CmdArgs) error {
	conf, err := parseConfig(args.StdinData)
	if err != nil {
		return err
	}

	if _, err := c.node.Endpoints(ctx, true); err != nil {
		return errorf(types.ErrPluginNotAvailable, "%s", err)
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	n, err := c.node.Network(ctx, conf.Network)
	if overlay.KindOf(err) == overlay.NotFound {
		return errorf(types.ErrPluginNotAvailable, "%s", err)
	}
	if family := exhaustedFamily(n); err == nil && family != "" {
		return errorf(types.ErrPluginNotAvailable,
			"network %s has no free %s address; add a subnet with `heddle network update %[1]s --subnet CIDR`",
			n.Name, family)
	}
	return nil
}

// exhaustedFamily returns "IPv4" or "IPv6" if all of the network's subnets of that family are full,
// and "" otherwise. A container needs one address of each family that the network has.
func exhaustedFamily(n overlay.NetworkRow) string {
	switch {
	case isExhausted(n, netip.Addr.Is4):
		return "IPv4"
	case isExhausted(n, netip.Addr.Is6):
		return "IPv6"
	}
	return ""
}

// isExhausted reports whether the network has subnets of a family, and all of them are full.
func isExhausted(n overlay.NetworkRow, inFamily func(netip.Addr) bool) bool {
	hasFullSubnet := false
	for _, s := range n.IPAM.Config {
		if !inFamily(s.Subnet.Addr()) || s.Addresses == 0 {
			continue
		}
		if s.InUse < s.Addresses {
			return false
		}
		hasFullSubnet = true
	}
	return hasFullSubnet
}

func errorf(code uint, format string, args ...any) error {
	return types.NewError(code, fmt.Sprintf(format, args...), "")
}

// toCNIError returns err with the CNI error code that matches its kind.
func toCNIError(err error) *types.Error {
	if e, ok := errors.AsType[*types.Error](err); ok {
		return e
	}

	code := uint(errOther)
	switch overlay.KindOf(err) {
	case overlay.Invalid, overlay.NotFound:
		code = types.ErrInvalidNetworkConfig
	case overlay.Unavailable:
		code = types.ErrTryAgainLater
	}
	return types.NewError(code, err.Error(), "")
}
