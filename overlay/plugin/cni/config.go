package cni

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// baseConfig is the part of the configuration that every command needs.
type baseConfig struct {
	CNIVersion string
	Name       string
	Socket     string // the daemon's socket, or "" for the default
}

// config is the plugin's entry in a configuration list, with the fields that the runtime adds.
type config struct {
	baseConfig
	Network       string
	options       map[string]string // endpoint options for all containers
	DNS           types.DNS
	IPAM          types.IPAM
	Args          struct{ CNI struct{ IPs []string } }
	PrevResult    types100.Result // decodes the results of all supported versions
	RuntimeConfig struct {
		IPs          []string
		MAC          string
		Bandwidth    bandwidth
		Aliases      map[string][]string // set by Podman, keyed by the configuration's name
		DNS          struct{ Servers, Searches, Options []string }
		PortMappings []struct {
			HostIP                  netip.Addr
			HostPort, ContainerPort uint16
			Protocol                string
		}
	}
}

// validKeys lists the valid configuration keys, apart from the endpoint options and those with the
// reserved prefix cni.dev/.
var validKeys = []string{
	"cniVersion", "cniVersions", "name", "type", "capabilities", "args", "runtimeConfig",
	"prevResult", "dns", "ipam", "network", "socket",
}

func decode(input []byte, to any) error {
	if err := json.Unmarshal(input, to); err != nil {
		return errorf(types.ErrDecodingFailure, "failed to parse the configuration: %.200s", err)
	}
	return nil
}

func parseConfig(input []byte) (c config, err error) {
	var fields map[string]json.RawMessage
	if err := cmp.Or(decode(input, &fields), decode(input, &c)); err != nil {
		return c, err
	}
	if c.options, err = endpointOptions(fields); err != nil {
		return c, err
	}

	switch {
	case c.IPAM.Type != "":
		return c, errorf(types.ErrUnsupportedField,
			`unsupported "ipam" type %.60q: heddle assigns the addresses; remove it from the configuration`, c.IPAM.Type)
	case c.Network == "":
		return c, errorf(types.ErrInvalidNetworkConfig,
			"missing \"network\" in the configuration; generate one with `heddle cni install --network NETWORK`")
	case slices.Contains(c.PrevResult.Interfaces, nil) || slices.Contains(c.PrevResult.IPs, nil):
		return c, errorf(types.ErrDecodingFailure, "invalid prevResult: an interface or address is null")
	}
	return c, nil
}

// endpointOptions returns the endpoint options in a configuration, and rejects unknown keys. A value
// is a string or a list of strings.
func endpointOptions(fields map[string]json.RawMessage) (map[string]string, error) {
	options := map[string]string{}
	optionKeys := plugin.OptionKeys()
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		if slices.Contains(validKeys, key) || strings.HasPrefix(key, "cni.dev/") {
			continue
		}
		if !slices.Contains(optionKeys, key) {
			remedy := Type + " supports network, socket, dns, " + strings.Join(optionKeys, ", ")
			if o, found := plugin.NearestOption(key); found {
				remedy = "did you mean " + o.Key + "?"
			}
			return nil, errorf(types.ErrUnsupportedField,
				"unknown configuration key %.60q: %.60s; %s", key, fields[key], remedy)
		}

		values := []string{""}
		if json.Unmarshal(fields[key], &values[0]) != nil {
			if err := decode(fields[key], &values); err != nil {
				return nil, err
			}
		}
		options[key] = strings.Join(values, ",")
	}
	return options, nil
}

// setOptions applies the endpoint options of the configuration, then the runtime's bandwidth
// capability, and then the HEDDLE_ variables of CNI_ARGS.
func (c config) setOptions(r *overlay.AttachRequest, args map[string]string) error {
	if err := plugin.SetOptions(r, c.options, plugin.DriverOption); err != nil {
		return err
	}

	limits := c.RuntimeConfig.Bandwidth.update()
	r.Bandwidth.In = cmp.Or(limits.In, r.Bandwidth.In)
	r.Bandwidth.Out = cmp.Or(limits.Out, r.Bandwidth.Out)

	variables := maps.Clone(args)
	maps.DeleteFunc(variables, func(key, _ string) bool {
		return key == "HEDDLE_NAME" || !strings.HasPrefix(strings.ToUpper(key), "HEDDLE")
	})
	return plugin.SetOptions(r, variables, plugin.Variable)
}

// parseArgs parses CNI_ARGS. It accepts any key, because all plugins in a chain get the same value.
func parseArgs(s string) (map[string]string, error) {
	args := map[string]string{}
	for pair := range strings.SplitSeq(s, ";") {
		key, value, ok := strings.Cut(pair, "=")
		if !ok && pair != "" {
			return nil, errorf(types.ErrInvalidEnvironmentVariables,
				"invalid CNI_ARGS entry %.60q; use KEY=VALUE;KEY=VALUE", pair)
		}
		args[key] = value
	}
	return args, nil
}

// validateArgs applies heddle's rules for the variables of an ADD, which are stricter than skel's.
func validateArgs(cmd *skel.CmdArgs) error {
	const code = types.ErrInvalidEnvironmentVariables

	id := cmd.ContainerID
	if len(id) > 256 || overlay.ValidateName("container", overlay.ShortName(id)) != nil {
		return errorf(code, "invalid CNI_CONTAINERID %.70q; use at most 256 letters, digits, '_', '.' and '-'", id)
	}

	// Only the interface name can make this request invalid.
	sample := overlay.AttachRequest{Name: "any", Network: "any", IfName: cmd.IfName}
	if sample.Validate() != nil {
		return errorf(code, "invalid CNI_IFNAME %.30q; use a name such as eth0", cmd.IfName)
	}

	if !path.IsAbs(cmd.Netns) {
		return errorf(code, "invalid CNI_NETNS %.60q; use an absolute path", cmd.Netns)
	}
	return nil
}

// request returns the attach request for an ADD.
func (c config) request(cmd *skel.CmdArgs) (r overlay.AttachRequest, err error) {
	args, err := parseArgs(cmd.Args)
	if err != nil {
		return r, err
	}
	if err := validateArgs(cmd); err != nil {
		return r, err
	}

	runtime := c.RuntimeConfig
	aliases := append(runtime.Aliases[c.Name],
		args["NERDCTL_CNI_DHCP_HOSTNAME"], args["NOMAD_GROUP_NAME"], qualifiedPodName(args))
	r = overlay.AttachRequest{
		Name:    workloadName(cmd.ContainerID, args),
		Network: c.Network,
		Netns:   cmd.Netns,
		Aliases: plugin.Aliases(aliases),
	}

	if err := c.setOptions(&r, args); err != nil {
		return r, err
	}

	for _, p := range runtime.PortMappings {
		r.Publish = append(r.Publish, overlay.Publish{
			Addr:   p.HostIP,
			Port:   p.HostPort,
			Target: p.ContainerPort,
			Proto:  plugin.Protocol(p.Protocol),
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

// workloadName returns the workload name for a container. Podman passes the container's name the
// same way as Kubernetes. Other runtimes pass only an ID, which is shortened as they display it.
// nerdctl prefixes the ID with its containerd namespace.
func workloadName(id string, args map[string]string) string {
	suffix := id[strings.LastIndex(id, "-")+1:]
	if isFullID := len(suffix) == 64 && strings.Trim(suffix, "0123456789abcdef") == ""; isFullID {
		id = suffix[:12]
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

// ConfigList returns a configuration list that offers a network to runtimes under its own name.
// Runtimes that do not know cniVersions use 0.4.0, which all of them support from Podman 3 on. An
// empty socket selects the default one.
func ConfigList(n overlay.NetworkRow, socket string) []byte {
	entry := map[string]any{
		"type":    Type,
		"network": n.Name,
		"capabilities": map[string]bool{
			"ips":          true,
			"mac":          true,
			"dns":          true,
			"aliases":      true,
			"portMappings": !n.Internal,
			"bandwidth":    true,
		},
	}
	if socket != "" {
		entry["socket"] = socket
	}

	list := map[string]any{
		"cniVersion":  "0.4.0",
		"cniVersions": Versions,
		"name":        n.Name,
		"plugins":     []any{entry},
	}
	b, _ := json.MarshalIndent(list, "", "  ") // strings and booleans cannot fail to encode
	return append(b, '\n')
}
