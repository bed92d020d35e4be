package overlay

import "testing"

func TestActiveTransitSubnet(t *testing.T) {
	if got := (Params{}).ActiveTransitSubnet(); got != LegacyTransitSubnet {
		t.Errorf("a cluster that was stored without the setting uses %s", got)
	}
	if got := (Params{TransitSubnet: DefaultTransitSubnet}).ActiveTransitSubnet(); got != DefaultTransitSubnet {
		t.Errorf("a cluster with the setting uses %s", got)
	}
}
