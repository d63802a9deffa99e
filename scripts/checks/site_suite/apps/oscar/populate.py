import json, sys

from oscar.apps.catalogue.categories import create_from_breadcrumbs
from oscar.apps.catalogue.models import Product, ProductClass
from oscar.apps.partner.models import Partner

kind, partner = ProductClass.objects.create(name="Teaware"), Partner.objects.create(name="Warehouse")
for item in json.load(sys.stdin):
    text = "".join(f"<p>{paragraph}</p>" for paragraph in item["paragraphs"])
    product = Product.objects.create(product_class=kind, title=item["title"], upc=item["sku"], description=text)
    product.categories.add(create_from_breadcrumbs(item["material"]))
    product.stockrecords.create(
        partner=partner, partner_sku=item["sku"], price=str(item["price"]), num_in_stock=item["number"] % 5
    )
