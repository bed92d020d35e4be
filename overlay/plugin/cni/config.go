package cni

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

const useInstall = "`heddle cni install --network NETWORK` writes one that works"

// head is what every command needs of a configuration.
type head struct {
	CNIVersion string
	Name       string
	Socket     string // of the daemon; "" is the usual one
}

// config is the plugin's part of a configuration list, with what the runtime adds.
type config struct {
	head
	Network       string
	Service       string
	DNS           dns
	IPAM          struct{ Type string }
	Args          struct{ CNI struct{ IPs []string } }
	PrevResult    result
	RuntimeConfig struct {
		IPs          []string
		MAC          string
		Aliases      map[string][]string // Podman's, by the configuration's name
		DNS          struct{ Servers, Searches, Options []string }
		PortMappings []struct {
			HostIP                  netip.Addr
			HostPort, ContainerPort uint16
			Protocol                string
		}
	}
}

// keys are those that a configuration may have, beside the specification's own below cni.dev/.
var keys = []string{
	"cniVersion", "cniVersions", "name", "type", "capabilities", "args", "runtimeConfig",
	"prevResult", "dns", "ipam", "network", "service", "socket",
}

func decode(input []byte, to any) error {
	if err := json.Unmarshal(input, to); err != nil {
		return fail(codeDecode, "the configuration can't be read: %.200s", err)
	}
	return nil
}

func parseConfig(input []byte) (c config, err error) {
	var all map[string]json.RawMessage
	if err := cmp.Or(decode(input, &all), decode(input, &c)); err != nil {
		return c, err
	}
	for _, k := range slices.Sorted(maps.Keys(all)) {
		if !slices.Contains(keys, k) && !strings.HasPrefix(k, "cni.dev/") {
			return c, fail(codeField, "%.60q: %.60s is unknown to %s; its keys are network, service, socket and dns", k, all[k], Type)
		}
	}
	switch {
	case c.IPAM.Type != "":
		return c, fail(codeField, `"ipam": %.60q can't be used, since heddle gives the addresses; `+
			"leave it out", c.IPAM.Type)
	case c.Network == "":
		return c, fail(codeConfig, `the configuration names no "network"; `+useInstall)
	}
	return c, nil
}

// parseArgs reads CNI_ARGS. All plugins of a chain get the same, so that no key is refused.
func parseArgs(s string) (map[string]string, error) {
	args := map[string]string{}
	for pair := range strings.SplitSeq(s, ";") {
		k, v, ok := strings.Cut(pair, "=")
		if !ok && pair != "" {
			return nil, fail(codeEnvironment, "CNI_ARGS has %.60q; write KEY=VALUE;KEY=VALUE", pair)
		}
		args[k] = v
	}
	return args, nil
}

// checkEnvironment refuses variables of an ADD that are not of their form.
func checkEnvironment(env func(string) string) error {
	id := env(envContainer)
	link := overlay.AttachRequest{Name: "any", Network: "any", IfName: env(envIfName)}
	switch {
	case len(id) > 256 || overlay.ValidateName("container", overlay.ShortName(id)) != nil:
		return fail(codeEnvironment, "%s %.70q is not valid; use at most 256 letters, digits, '_', '.' and '-'", envContainer, id)
	case link.Validate() != nil:
		return fail(codeEnvironment, "%s %.30q is not valid; use a name as eth0", envIfName,
			link.IfName)
	case !path.IsAbs(env(envNetns)):
		return fail(codeEnvironment, "%s %.60q is no absolute path", envNetns, env(envNetns))
	}
	return nil
}

// request is the attach that an ADD asks for.
func (c config) request(env func(string) string) (r overlay.AttachRequest, err error) {
	args, err := parseArgs(env("CNI_ARGS"))
	if err := cmp.Or(err, checkEnvironment(env)); err != nil {
		return r, err
	}
	runtime := c.RuntimeConfig
	r = overlay.AttachRequest{
		Name:    workloadName(env(envContainer), args),
		Network: c.Network, Netns: env(envNetns),
		Service: cmp.Or(args["HEDDLE_SERVICE"], c.Service),
		Aliases: plugin.Aliases(append(runtime.Aliases[c.Name],
			args["NERDCTL_CNI_DHCP_HOSTNAME"], args["NOMAD_GROUP_NAME"], qualifiedPodName(args))),
	}
	for _, p := range runtime.PortMappings {
		r.Publish = append(r.Publish, overlay.Publish{
			Addr: p.HostIP, Port: p.HostPort, Target: p.ContainerPort,
			Proto: plugin.Protocol(p.Protocol),
		})
	}
	r.Publish = overlay.Ranges(r.Publish)
	ips := slices.Concat(runtime.IPs, c.Args.CNI.IPs)
	if len(ips) == 0 && args["IP"] != "" {
		ips = strings.Split(args["IP"], ",")
	}
	err = plugin.SetAddresses(&r, cmp.Or(runtime.MAC, args["MAC"]), ips)
	return r, err
}

// workloadName is what a runtime calls a container: Podman says it as Kubernetes does. Others tell
// an ID alone, which is cut as they show it. nerdctl puts its containerd namespace before the ID.
func workloadName(id string, args map[string]string) string {
	if hex := id[strings.LastIndex(id, "-")+1:]; len(hex) == 64 &&
		strings.Trim(hex, "0123456789abcdef") == "" {
		id = hex[:12]
	}
	return overlay.ShortName(cmp.Or(args["HEDDLE_NAME"], args["K8S_POD_NAME"], id))
}

// qualifiedPodName returns POD.NAMESPACE for a Kubernetes pod, and "" for other containers. Podman
// passes the container's name as both values.
func qualifiedPodName(args map[string]string) string {
	pod, namespace := args["K8S_POD_NAME"], args["K8S_POD_NAMESPACE"]
	if pod == "" || namespace == "" || pod == namespace {
		return ""
	}
	return pod + "." + namespace
}

// ConfigList is the file that gives runtimes a network by its own name. Those that know no
// cniVersions speak 0.4.0, as all do from Podman 3 on. socket is "" for the usual one.
func ConfigList(n overlay.NetworkRow, socket string) []byte {
	plugin := map[string]any{
		"type": Type, "network": n.Name,
		"capabilities": map[string]bool{
			"ips": true, "mac": true, "dns": true, "aliases": true, "portMappings": !n.Internal,
		},
	}
	if socket != "" {
		plugin["socket"] = socket
	}
	b, _ := json.MarshalIndent(map[string]any{ // of texts and booleans
		"cniVersion": "0.4.0", "cniVersions": Versions, "name": n.Name, "plugins": []any{plugin},
	}, "", "  ")
	return append(b, '\n')
}
