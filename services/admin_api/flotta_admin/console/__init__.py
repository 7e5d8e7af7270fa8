"""The console: pages that show a cluster in a browser, and change it.

Every page works without scripts; scripts refresh the data every few seconds and draw plots. All links are relative, and
all pages are in one folder, so the console works at any path behind a proxy.
"""
