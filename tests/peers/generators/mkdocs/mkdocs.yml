site_name: Manual
use_directory_urls: false
theme:
  name: material
  font: false
extra_css:
  - stylesheets/extra.css
