package overlay

import "slices"

// SettingIngressNodes names the operation in errors about IngressNodesLevel.
const SettingIngressNodes = "setting a service's --ingress-node"

// MaxIngressNodes is the maximum number of names in [ServiceSpec].IngressNodes.
const MaxIngressNodes = 1000

// NodeNames returns names in the form of [ServiceSpec].IngressNodes: sorted, distinct, and nil if empty.
func NodeNames(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

func validateIngressNodes(names []string) error {
	if len(names) > MaxIngressNodes {
		return Errorf(Invalid, "too many ingress nodes (%d); use at most %d, or omit the list for every node", len(names), MaxIngressNodes)
	}
	for _, name := range names {
		if err := ValidateName("node", name); err != nil {
			return err
		}
	}
	return nil
}
