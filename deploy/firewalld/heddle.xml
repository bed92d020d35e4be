<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>heddle</short>
  <description>The ports of both heddle-nodes and heddle-devices. Prefer those services, which can have different sources.</description>
  <port protocol="tcp" port="5377"/>
  <port protocol="tcp" port="5378"/>
  <port protocol="udp" port="4789"/>
  <port protocol="udp" port="5378"/>
  <port protocol="udp" port="5379"/>
  <port protocol="udp" port="5381"/>
  <port protocol="udp" port="5382"/>
</service>
