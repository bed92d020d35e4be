<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>heddle devices</short>
  <description>WireGuard from laptops and phones to a heddle node</description>
  <port protocol="udp" port="5382"/>
</service>
