package model

import (
	"math/rand/v2"
	"slices"
)

// Feature is something that a run either uses or not. Leaving features out makes the events of the
// others meet more often.
type Feature string

const (
	Encryption   Feature = "encryption"
	PlainNetwork Feature = "plain-network" // beside an encrypted one
	Policies     Feature = "policy"
	Services     Feature = "services"
	Ingress      Feature = "ingress"
	EgressIP     Feature = "egress-ip"
	Limits       Feature = "limits"
	SecondSubnet Feature = "second-subnet"
	TwoNetworks  Feature = "two-networks"
	Devices      Feature = "device"
	Taps         Feature = "tap"
	Compose      Feature = "compose"
	Multicast    Feature = "multicast"
	OneManager   Feature = "one-manager"
	SymmetricNAT Feature = "symmetric-nat"
	Upgrade      Feature = "upgrade" // the run starts with the latest release
	Load         Feature = "cpu-load"
)

// featureChances gives the percentage of runs that have each feature.
var featureChances = []struct {
	feature Feature
	percent int
}{
	{Encryption, 75},
	{PlainNetwork, 50},
	{Policies, 75},
	{Services, 80},
	{Ingress, 65},
	{EgressIP, 50},
	{Limits, 45},
	{SecondSubnet, 45},
	{TwoNetworks, 55},
	{Devices, 40},
	{Taps, 40},
	{Compose, 45},
	{Multicast, 25},
	{OneManager, 35},
	{SymmetricNAT, 30},
	{Upgrade, 30},
	{Load, 20},
}

// Features is a set of features.
type Features []Feature

// Has reports whether all of the features are in the set.
func (f Features) Has(features ...Feature) bool {
	return !slices.ContainsFunc(features, func(one Feature) bool { return !slices.Contains(f, one) })
}

// AllFeatures returns every feature that a run can have.
func AllFeatures() Features {
	var all Features
	for _, c := range featureChances {
		all = append(all, c.feature)
	}
	return all
}

func drawFeatures(r *rand.Rand) Features {
	var chosen Features
	for _, c := range featureChances {
		if r.IntN(100) < c.percent {
			chosen = append(chosen, c.feature)
		}
	}
	return chosen
}
