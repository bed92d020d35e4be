package manifest

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/portspec"
)

type service = overlay.ServiceRequest

var serviceKind = kind[service]{
	table: "service", noun: "service", limit: 10_000, identity: []string{"network", "name"},
	defaults: service{ServiceSpec: overlay.ServiceSpec{Mode: overlay.ModeVIP}},
	keys: []key[service]{
		valueKey("name", text, func(s *service) *string { return &s.Name }, parseName("service")),
		valueKey("network", text, func(s *service) *string { return &s.Network }, parseName("network")),
		setKey("alias", list, func(s *service) *[]string { return &s.Aliases }, naming.ParseAlias),
		externalKey(),
		valueKey("endpoint-mode", text, func(s *service) *overlay.EndpointMode { return &s.Mode }, parseText).
			withDefault(string(overlay.ModeVIP)),
		setKey("vip", list, func(s *service) *[]netip.Addr { return &s.VIPs }, overlay.ParseAddr),
		{name: "port", shape: list, set: addPort, get: func(s *service) []string { return toStrings(s.Ports) }},
		{name: "publish", shape: list, set: addPublish, get: getPublish},
		setKey("ingress-node", nodeFilter, func(s *service) *[]string { return &s.IngressNodes }, parseName("node")),
		setKey("allow-from", filter, func(s *service) *[]netip.Prefix { return &s.Policy.AllowFrom }, parseAllowFrom),
		mapKey("selector", func(s *service) *map[string]string { return &s.Selector }),

		{name: "health", shape: text, set: setHealth, get: getHealth},
		healthKey("health-port", literal, func(h *overlay.Health) *uint16 { return &h.Port }, portspec.Port),
		healthKey("health-interval", text, func(h *overlay.Health) *time.Duration { return &h.Interval }, parseDuration),
		healthKey("health-timeout", text, func(h *overlay.Health) *time.Duration { return &h.Timeout }, parseDuration),
		healthKey("health-rise", literal, func(h *overlay.Health) *int { return &h.Rise }, parseCount),
		healthKey("health-fall", literal, func(h *overlay.Health) *int { return &h.Fall }, parseCount),

		valueKey("prefer", text, func(s *service) *overlay.Prefer { return &s.Policy.Prefer }, parseOrNone),
		valueKey("affinity", text, func(s *service) *overlay.Affinity { return &s.Policy.Affinity }, parseOrNone),
		{name: "weight", shape: numericPairs, set: addWeight, get: func(s *service) []string { return toPairs(s.Policy.Weights) }},
		valueKey("slow-start", text, func(s *service) *time.Duration { return &s.Policy.SlowStart }, parseDuration),
		valueKey("close-after", text, func(s *service) *time.Duration { return &s.Policy.CloseAfter }, parseDuration),
		valueKey("hide-client", literal, func(s *service) *bool { return &s.Policy.HideClient }, parseBool),
		valueKey("proxy-protocol", literal, func(s *service) *bool { return &s.Policy.ProxyProtocol }, parseBool),
		labelKey(func(s *service) *map[string]string { return &s.Labels }),
	},
	remedies: map[string]string{
		"mode":           `did you mean "endpoint-mode"?`,
		"aliases":        `did you mean "alias"?`,
		"ingress-nodes":  `did you mean "ingress-node"?`,
		"healthcheck":    `did you mean "health"?`,
		"health-retries": `did you mean "health-fall"?`,
		"image":          "a service only selects workloads, so start its containers with Compose or systemd",
	},
	finish: finishService,
}

func finishService(s *service) error {
	s.Policy = overlay.PolicyUpdate{}.Apply(s.Policy) // drops default weights
	s.ServiceSpec = s.WithProbePort()
	s.IngressNodes = overlay.NodeNames(s.IngressNodes)
	if err := s.Validate(); err != nil {
		return err
	}
	s.Publish = overlay.Ranges(overlay.Singly(s.Publish)) // as with the flag, free ports need not be consecutive
	return nil
}

// externalKey implies the endpoint mode, so it has to precede that key.
func externalKey() key[service] {
	k := setKey("external", list, func(s *service) *[]netip.Addr { return &s.External }, overlay.ParseAddr)

	set := k.set
	k.set = func(s *service, value string) error {
		s.Mode = overlay.ModeDNSRR
		return set(s, value)
	}
	return k
}

func addPort(s *service, value string) error {
	p, err := portspec.ServicePort("port", value)
	s.Ports = append(s.Ports, p)
	return err
}

func addPublish(s *service, value string) error {
	ports, err := portspec.ServicePublish("publish", value)
	s.Publish = append(s.Publish, ports...)
	return err
}

func getPublish(s *service) (values []string) {
	for _, p := range canonicalPorts(s.Publish) {
		values = append(values, formatPublish(p))
	}
	return values
}

// formatPublish uses the short syntax if it can express the port.
func formatPublish(p overlay.Publish) string {
	if p.Mode == overlay.PublishIngress && p.Port != 0 {
		return p.String()
	}

	fields := slices.Concat(
		valueIf(p.Port != 0, "published="+overlay.PortRange(p.Port, p.Size())),
		[]string{"target=" + overlay.PortRange(p.Target, p.Size()), "protocol=" + p.Proto, "mode=" + string(p.Mode)},
		valueIf(p.Addr.IsValid(), "host_ip="+p.Addr.String()),
	)
	return strings.Join(fields, ",")
}

func parseAllowFrom(option, s string) (netip.Prefix, error) {
	if s == "any" {
		return netip.Prefix{}, errors.New("to allow any client, remove the key")
	}
	return parseAddrOrSubnet(option, s)
}

func setHealth(s *service, value string) error {
	kind, path, _ := strings.Cut(value, ":")
	switch {
	case value == "none":
	case value == "tcp":
		s.Health.Kind = overlay.HealthTCP
	case kind == "http" && strings.HasPrefix(path, "/") && !strings.HasPrefix(path, "//"):
		s.Health.Kind, s.Health.Path = overlay.HealthHTTP, path
	default:
		return fmt.Errorf("invalid health %.80q: use tcp, or http:/path without a host", value)
	}
	return nil
}

func getHealth(s *service) []string {
	if s.Health.Kind == overlay.HealthHTTP {
		return []string{"http:" + s.Health.Path}
	}
	return valueIf(s.Health.Kind != "", string(s.Health.Kind))
}

// healthKey is the key for a setting of the health check.
func healthKey[V comparable](name string, sh shape, field func(*overlay.Health) *V, parse parseFunc[V]) key[service] {
	defaults := overlay.Health{Kind: overlay.HealthTCP}.DefaultHealth()
	k := valueKey(name, sh, func(s *service) *V { return field(&s.Health) }, parse).withDefault(fmt.Sprint(*field(&defaults)))

	set := k.set
	k.set = func(s *service, value string) error {
		if s.Health.Kind == "" {
			return errors.New(`the service has no health check; add health = "tcp" or health = "http:/path"`)
		}
		return set(s, value)
	}
	return k
}

func parseOrNone[S ~string](option, s string) (S, error) {
	if s == "none" {
		return "", nil
	}
	return parseText[S](option, s)
}

func addWeight(s *service, value string) error {
	name, number, _ := strings.Cut(value, "=")
	weight, err := strconv.ParseFloat(strings.TrimSpace(number), 64)
	if err != nil {
		return fmt.Errorf("invalid weight %.80q: expected workload=number, such as web1=3", value)
	}
	return setOnce(&s.Policy.Weights, strings.TrimSpace(name), weight)
}
